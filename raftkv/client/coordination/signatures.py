"""The host, the process and the time that contenders of locks and elections store for `raftkv locks`.

    NAME/LEASE                    of a lock or semaphore: {"process": "web1:4711", "since": 1798761600.250}
    raftkv-leaders/LEASE.json     the same for the leader of an election, whose own key has the program's value

The holder of a shared lock adds `"shared": true`. That mark is all that other clients and the contenders use. Go programs
write no signatures, and ignore them.
"""

from __future__ import annotations

import json
import os
import socket
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from raftkv.pb.key_queue_requests import SHARED_MARK, SIGNATURE_BEGINNING

SIGNATURE_BYTES_MAX: Final = 2048


def this_process() -> str:
    """Return the host name and the process ID, so that operators can identify this process."""
    return f"{socket.gethostname()}:{os.getpid()}"


def sign(since: float, slots: int = 0, *, is_shared: bool = False) -> bytes:
    """Return the signature of this process. `slots` is 0, except for a semaphore."""
    of_semaphore = f',"slots":{slots}' if slots else ""
    mark = SHARED_MARK if is_shared else ""
    return f'{{"process":{json.dumps(this_process())},"since":{since:.3f}{of_semaphore}{mark}}}'.encode()


def leader_key(lease: int) -> bytes:
    return b"raftkv-leaders/%x.json" % lease


@dataclass(frozen=True, slots=True)
class Signature:
    """A stored signature. `since` is when the contender began to wait or to hold, by the clock of its host."""

    process: str
    since: datetime
    slots: int

    @staticmethod
    def parse(value: bytes) -> Signature | None:
        """Returns None for any other value."""
        if len(value) > SIGNATURE_BYTES_MAX or not value.startswith(SIGNATURE_BEGINNING):
            return None
        try:
            found = json.loads(value)
            since = datetime.fromtimestamp(found["since"], UTC)
            return Signature(str(found["process"]), since, max(0, int(found.get("slots", 0))))
        except (ValueError, LookupError, TypeError, OverflowError, OSError, RecursionError):
            return None
