"""The failures of a backup."""

from __future__ import annotations

from raftkv.errors import RaftkvError


class BackupError(RaftkvError):
    """The archive cannot be used, or does not contain what was asked for. After a write, the outcome is unknown."""


class Damage(BackupError):
    """An object of the archive is missing or altered."""


class MissingKey(BackupError):
    """An object of the archive is encrypted with a key that was not given."""


class Mismatch(BackupError):
    """A replay of the archive has another result than the cluster had."""
