"""The failures of a backup."""

from __future__ import annotations

from raftkv.errors import RaftkvError


class BackupError(RaftkvError):
    """The archive cannot be used, or does not contain what was asked for. After a write, the outcome is unknown."""


class Damage(BackupError):
    """An object of the archive is missing, altered or unreadable. This stops only the work that needs the object."""


class Missing(Damage):
    """An object does not exist."""


class Unreadable(Damage):
    """An object exists, but cannot be read, for example because of its permissions or its storage class."""


class MissingKey(BackupError):
    """An object of the archive is encrypted with a key that was not given."""


class Undecryptable(Unreadable, MissingKey):
    """An `Archive` lacks the key of one object. Objects with other keys might be readable."""


class Mismatch(BackupError):
    """A replay of the archive has another result than the cluster had."""
