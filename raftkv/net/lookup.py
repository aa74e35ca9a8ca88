"""Looks up host names, so that a slow name server delays a connection but does not prevent it.

`getaddrinfo` has no timeout, so it runs on a thread. A lookup continues when its caller gives up, and the next attempt
to connect waits for the same lookup. Its result stays valid for as long as the lookup took: a slow name server is asked
less often, and the answers of a fast one are never outdated.
"""

from __future__ import annotations

import math
import os
import re
import socket
import time
from typing import TYPE_CHECKING, Any, Final

from raftkv.system.daemon_call import DaemonCall

if TYPE_CHECKING:
    from concurrent.futures import Future

Addresses = list[tuple[int, Any]]
"""Address families and socket addresses, in the order in which they should be tried."""

THREAD_NAME: Final = "raftkv-lookup"
_IP_ADDRESS: Final = re.compile(r"[0-9]+(\.[0-9]+){3}|.*:.*")

_lookups: dict[tuple[str, int], _Lookup] = {}
"""The lookups that are in progress or still valid. If two threads add the same one, both lookups run."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_lookups.clear)  # Their threads do not exist in the child.


def is_ip_address(host: str) -> bool:
    return _IP_ADDRESS.fullmatch(host) is not None


def addresses_of(host: str, port: int) -> Addresses:
    """Look up a host on this thread. The families alternate, because all addresses of one might be unreachable (RFC
    8305, section 4).

    Raises:
        OSError: the lookup failed.
        ValueError: the name is invalid.
    """
    families: dict[int, Addresses] = {}
    for family, _, _, _, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        families.setdefault(family, []).append((family, address))
    ranked = [ranked for found in families.values() for ranked in enumerate(found)]
    return [address for _, address in sorted(ranked, key=lambda one: one[0])]


def look_up(host: str, port: int) -> Future[Addresses]:
    """Return the future result of `addresses_of`, which other callers might share. It cannot be cancelled."""
    now = time.monotonic()
    for key, known in list(_lookups.items()):
        if known.valid_until <= now:
            _lookups.pop(key, None)
    lookup = _lookups.get((host, port))
    if lookup is None:
        lookup = _lookups[host, port] = _Lookup(host, port)
    return lookup.result


class _Lookup:
    def __init__(self, host: str, port: int) -> None:
        self.valid_until = math.inf
        self.result = DaemonCall(lambda: self._run(host, port), name=THREAD_NAME).start()

    def _run(self, host: str, port: int) -> Addresses:
        began = time.monotonic()
        try:
            found = addresses_of(host, port)
        except BaseException:
            self.valid_until = began
            raise
        ended = time.monotonic()
        self.valid_until = ended + (ended - began)
        return found
