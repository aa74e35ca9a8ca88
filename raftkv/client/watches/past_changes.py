"""Tells whether a server's reports of progress follow all earlier events."""

from __future__ import annotations

import re

from raftkv.client import calls
from raftkv.client.transport.engine import Engine
from raftkv.errors import PermissionDenied


async def reports_progress_early(engine: Engine, timeout: float) -> bool:
    """Return whether the server might answer a progress request before it has sent the earlier events."""
    if engine.has_compound_commands:  # It is raftkv.
        return False
    try:
        status = await engine.perform(calls.status(), timeout)
    except PermissionDenied:  # Only later versions of etcd restrict this call.
        return False
    version = tuple(map(int, re.findall(r"\d+", status.version)))
    return (3,) <= version < (3, 4, 31) or (3, 5) <= version < (3, 5, 13)
