"""The exception of the package `raftkv.lab`."""

from __future__ import annotations

from raftkv.errors import RaftkvError


class LabError(RaftkvError):
    """A test tool cannot do what was requested. Lines from a log can follow the first line of the message."""
