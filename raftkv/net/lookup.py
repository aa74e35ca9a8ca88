"""Looks up host names, and remembers the answers, because a name server can fail together with a data centre.

    new connection ─► lookup ─answers in time──────────► its addresses, which are remembered
                         ├────is silent, or fails──────► the remembered addresses; without any, wait or fail
                         └────"the name does not exist"► an error, and the addresses are erased

Members and clients look up names only here. `getaddrinfo` has no timeout, so it runs on a thread, one for each name. A
lookup continues when its caller gives up, and the next caller waits for the same one. Its result stays valid for as long
as it took: a slow name server is asked less often, and the answers of a fast one are never outdated.

With a slow name server, a name that has just moved leads to its previous address. A member can then bind that address,
a node on a copy of its disk can stop as a duplicate of that member (a *clone*, see `raftkv.transport.clones`), and a
new client in a running process can reach the previous cluster.

The state belongs to the process. It has no lock, which a fork or a signal handler could leave locked: if two threads
begin the same lookup, both run.

Source: RFC 8767 (serving stale data).
"""

from __future__ import annotations

import _socket
import errno
import math
import os
import re
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from sys import platform
from typing import TYPE_CHECKING, Any, Final

from raftkv.system.daemon_call import DaemonCall

if TYPE_CHECKING:
    import threading
    from concurrent.futures import Future

Addresses = list[tuple[int, Any]]
"""Address families and socket addresses, in the order in which they should be tried."""

LOOKUP_WAIT_MIN_S: Final = 0.05
LOOKUP_WAIT_MAX_S: Final = 0.25
"""A client uses the remembered addresses after a time between these, depending on how long the last lookup took."""
SILENT_S: Final = 1.0
"""A name server counts as silent after this time. A member waits this long, because it tells its peers from their
clones by the address, and because an election needs no new connection.
"""
REFRESH_S: Final = 10.0
"""Interval at which the names in use are looked up without a new connection. A host can move long before an outage."""
IN_USE_S: Final = 60.0
"""A name counts as in use for this long after the start of its last lookup."""
FIRST_ANSWER_S: Final = 20.0
"""Time for a command's first answer. A silent server costs five seconds for each domain of the search list."""
NAMES_MAX: Final = 1000
"""Beyond this, the name that was looked up least recently is dropped."""
_POLL_S: Final = 0.002
_IP_ADDRESS: Final = re.compile(r"[0-9]+(\.[0-9]+){3}|.*:.*")
_NO_SUCH_NAME: Final = {socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)}
_CLASS_IN: Final = 1
_TYPE_A: Final = 1
_TRY_AGAIN: Final = 2


class Name:
    """A host name with its last answer and its last lookup. Times are by `time.monotonic()`.

    Attributes:
        answer: the remembered addresses, without a port.
        call: the last lookup, which might be in progress.
        took_s: the duration of the last successful lookup.
        recalled_at: when a caller last got an answer that no lookup had recently confirmed.
    """

    def __init__(self, host: str) -> None:
        self.host = host
        self.known_since = time.monotonic()
        self.answer: Addresses = []
        self.call: DaemonCall[Addresses] | None = None
        self.asked_at = self.recalled_at = -math.inf
        self._valid_until = -math.inf
        self.took_s = 0.0
        self._has_failed = False
        self._ended_at = -math.inf
        self._unanswered_since = math.inf

    @property
    def is_asking(self) -> bool:
        return self.call is not None and not self.call.future.done()

    @property
    def is_unanswered(self) -> bool:
        """Whether the name server fails, or is silent for `SILENT_S`."""
        waited_s = time.monotonic() - self.asked_at if self.is_asking else 0.0
        return self._has_failed or max(self.took_s, waited_s) >= SILENT_S

    @property
    def unanswered_s(self) -> float:
        """The time over which all lookups have failed or been late."""
        if self.is_asking:
            return time.monotonic() - min(self._unanswered_since, self.asked_at)
        return max(0.0, self._ended_at - self._unanswered_since)

    def look_up(self) -> Future[Addresses]:
        """Return the future result of `addresses_of`, which other callers might share. It cannot be cancelled."""
        call = self.call
        if call is None or (call.future.done() and self._valid_until <= time.monotonic()):
            self.asked_at = time.monotonic()
            call = DaemonCall(self._ask, name="raftkv-lookup")
            try:
                call.start()
            except RuntimeError as error:  # A limit on processes allows no further thread at present.
                self._has_failed = True
                call.future.set_exception(OSError(errno.EAGAIN, str(error)))
            self.call = call
        return call.future

    def wait_s(self, lookup_wait_s: float | None = None) -> float:
        """Return how much longer to wait for the lookup. The time counts from its start, so callers share it."""
        if self.is_unanswered:
            lookup_wait_s = LOOKUP_WAIT_MIN_S
        elif lookup_wait_s is None:
            lookup_wait_s = min(LOOKUP_WAIT_MIN_S + 2 * self.took_s, LOOKUP_WAIT_MAX_S)
        return max(0.0, self.asked_at + lookup_wait_s - time.monotonic())

    def addresses(self, lookup: Future[Addresses], port: int) -> Addresses:
        """Return the last answer with a port. Without one, raise the lookup's error, or TimeoutError."""
        found = self.answer or lookup.result(0)
        if time.monotonic() > self._valid_until + SILENT_S:
            self.recalled_at = time.monotonic()
        return [(family, (address[0], port, *address[2:])) for family, address in found]

    def _ask(self) -> Addresses:
        began = time.monotonic()
        self._unanswered_since = min(self._unanswered_since, began)
        try:
            found = addresses_of(self.host, 0)
        except OSError as error:
            self._has_failed = True
            is_not_found = isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME
            if self.answer and is_not_found and _is_deleted(self.host):
                self.answer = []
            raise
        finally:
            self._ended_at = time.monotonic()
        self.took_s = self._ended_at - began
        if self.took_s < SILENT_S:
            self._unanswered_since = math.inf
        self._valid_until = began + 2 * self.took_s
        self._has_failed = False
        self.answer = found
        return found


def _is_deleted(host: str) -> bool:
    """Return whether a name server confirms that a name does not exist.

    glibc reports only the result of the last source in nsswitch.conf. With `files dns myhostname`, as on Red Hat's
    systems, a failure of the name servers therefore looks like a deleted name. macOS reports every failure so,
    and offers no second opinion.
    """
    if platform == "darwin":
        return False
    import ctypes  # Slow to import, and rarely needed.

    try:
        resolver = ctypes.CDLL("libresolv.so.2")
    except OSError:  # Other C libraries have no such sources.
        return True
    search = resolver["res_search" if hasattr(resolver, "res_search") else "__res_search"]  # Before glibc 2.34.
    h_errno = resolver["__h_errno_location"]
    h_errno.restype = ctypes.POINTER(ctypes.c_int)
    response = ctypes.create_string_buffer(512)
    size = search(host.encode("idna"), _CLASS_IN, _TYPE_A, response, len(response))
    return bool(size < 0 and h_errno().contents.value != _TRY_AGAIN)


_names: dict[str, Name] = {}


def name_of(host: str) -> Name:
    if host not in _names and len(_names) >= NAMES_MAX:
        _names.pop(min(_all_names(), key=lambda name: name.asked_at).host, None)
    return _names.get(host) or _names.setdefault(host, Name(host))


def _all_names() -> list[Name]:
    """Return a copy, because other threads add names."""
    return list(_names.values())


def is_ip_address(host: str) -> bool:
    return _IP_ADDRESS.fullmatch(host) is not None


def addresses_of(host: str, port: int) -> Addresses:
    """Look up a host on this thread. The families alternate, because all addresses of one might be unreachable (RFC
    8305, section 4).

    Raises:
        OSError: the lookup failed.
        ValueError: the name is invalid.
    """
    ask: Callable[..., list[Any]] = socket.getaddrinfo
    if str(getattr(ask, "__module__", "")).startswith(("gevent.", "eventlet.")):
        # Their replacements start an event loop on each thread, and leave its descriptors open when the thread ends.
        ask = _socket.getaddrinfo
    families: dict[int, Addresses] = {}
    for family, _, _, _, address in ask(host, port, type=socket.SOCK_STREAM):
        families.setdefault(family, []).append((family, address))
    ranked = [ranked for found in families.values() for ranked in enumerate(found)]
    return [address for _, address in sorted(ranked, key=lambda one: one[0])]


def known_addresses(
    host: str, port: int, timeout_s: float | None = None, *, lookup_wait_s: float | None = None
) -> Addresses:
    """Return the new addresses of a host, or else the remembered ones. This blocks; see `connecting.resolved`.

    Args:
        host: a name or an IP address.
        port: the port of the returned addresses.
        timeout_s: time limit if no addresses are remembered; None: that of the resolver.
        lookup_wait_s: time after which the remembered addresses are used; None: as for a client.

    Raises:
        OSError: the lookup failed, or timed out.
        ValueError: the name is invalid.
    """
    if is_ip_address(host):
        return addresses_of(host, port)
    from concurrent.futures import wait  # Slow to import, and commands with IP addresses do not need it.

    name = name_of(host)
    lookup = name.look_up()
    wait([lookup], name.wait_s(lookup_wait_s))
    if not name.answer:
        wait([lookup], timeout_s)
    return name.addresses(lookup, port)


def addresses_at_start(host: str, port: int) -> Addresses:
    """Like `known_addresses`, for a starting member that resolves its own URL, and does not ask again."""
    return known_addresses(host, port, lookup_wait_s=SILENT_S)


def is_dns_name(host: str) -> bool:
    """Return whether a name server resolves this host, so that its address can change."""
    return host not in ("", "localhost") and not is_ip_address(host)


def prefetch_addresses(hosts: Iterable[str]) -> None:
    """Begin to look up the names that a failover might need, unless that was just done. Call this every `REFRESH_S`."""
    for name in map(name_of, filter(is_dns_name, hosts)):
        if time.monotonic() - name.asked_at >= REFRESH_S:
            name.look_up()


def wait_for_lookups(hosts: Iterable[str], *, share: float = 0.0, limit_s: float = FIRST_ANSWER_S) -> None:
    """Look up all hosts at once, and wait for their first answers, so that a command's timeouts begin only then.

    Wait up to `limit_s` until one host, and this `share` of them, has an address. The others get about as long as the
    slowest answer took, so a single silent name costs little. Both times count from a name's first lookup.
    """
    hosts = set(hosts)
    prefetch_addresses(hosts)
    while missing := [name for name in map(name_of, filter(is_dns_name, hosts)) if not name.answer]:
        has_enough = len(hosts) - len(missing) >= max(1, share * len(hosts))
        usual_s = 1.2 * max(name.took_s for name in _all_names())
        since = time.monotonic() - max(usual_s, 0.0 if has_enough else limit_s)
        if not any(name.is_asking and name.known_since > since for name in missing):
            return
        time.sleep(_POLL_S)


def was_recalled(host: str, since: float) -> bool:
    """Return whether a connection that was dialed at `since` might lead to an outdated address."""
    return host in _names and _names[host].recalled_at >= since


def remembered_names(*, for_s: float = 0.0) -> list[str]:
    """Return the names in use for which this process has depended on remembered addresses for at least `for_s`."""
    in_use = (name for name in _all_names() if time.monotonic() - name.asked_at < IN_USE_S)
    failing = (name for name in in_use if name.is_unanswered and name.unanswered_s >= for_s)
    return sorted(name.host for name in failing if name.answer and is_dns_name(name.host))


def answers() -> dict[str, Addresses]:
    """Return the remembered addresses by name, for `recall` in a later process."""
    return {name.host: name.answer for name in _all_names() if name.answer and is_dns_name(name.host)}


def recall(stored: Mapping[str, Addresses]) -> None:
    """Remember the `answers` of an earlier process."""
    for host, found in stored.items():
        if host not in _names:
            name_of(host).answer = found


def lookup_threads() -> dict[threading.Thread, float]:
    """Return the threads of the lookups in progress, with their start times."""
    return {name.call.thread: name.asked_at for name in _all_names() if name.call and name.call.thread.is_alive()}


def _drop_lookups() -> None:
    """A forked child keeps the answers, but has none of the threads."""
    for name in _all_names():
        name.call = None
        if not name.answer:
            name.asked_at = -math.inf


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_drop_lookups)
