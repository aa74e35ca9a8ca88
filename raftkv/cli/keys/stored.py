"""Reads the keys of a cluster together with their leases, and decides which leases count as renewed.

A *renewed* lease is one that a process keeps alive, unlike a lease that only gives keys a TTL (`countsStops`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from raftkv.cli.keys.work import Recognizer
from raftkv.client import Client, calls
from raftkv.client.coordination.lease_calls import TIME_TO_LIVE
from raftkv.client.operation import Operation
from raftkv.client.pages import Pages
from raftkv.client.values import KeyValue
from raftkv.errors import Compacted, DeadlineExceeded, PermissionDenied, ResourceExhausted
from raftkv.pb.key_queue_requests import key_of
from raftkv.pb.rpc_pb2 import LeaseTimeToLiveRequest, LeaseTimeToLiveResponse

RENEWED_TTL_MAX_S: Final = 60
"""No server records whether a lease is renewed. etcd's sessions usually have at most this TTL, the default in Go."""
PAGE_FIRST: Final = 16
"""Keys in the first page, before the size of the values is known."""
LEASES_KEPT_MAX: Final = 50_000
"""The known leases are forgotten at this number, and requested again."""
LEASES_IN_FLIGHT: Final = 256


class Stored:
    """The keys of a cluster, and the leases of those that were read."""

    def __init__(self, kv: Client) -> None:
        self.kv = kv
        self._leases: dict[int, tuple[int, int, bool]] = {}
        """For each lease, the remaining and the granted seconds, and whether it was granted as the TTL of keys."""

    def pages(self, start: bytes, end: bytes, revision: int) -> Iterator[Sequence[KeyValue]]:
        """Yield the keys of a range at one revision, and request each page while the caller uses the previous one.

        Pages grow while values are small. If large values follow and a page fails, they begin again with one key.

        Raises:
            RequestError, such as Compacted.
        """
        request = calls.range_request(start, end, revision=revision)
        pages, sender = Pages(request, page=PAGE_FIRST), self.kv._sender
        items: Sequence[KeyValue] = ()
        while (operation := pages.next_page()) is not None:
            result = sender.runner.begin(operation, sender.timeout)
            yield items
            try:
                items = pages.got(result())
            except (DeadlineExceeded, ResourceExhausted):
                if request.limit == 1:
                    raise
                request = calls.range_request(request.key, end, revision=pages.revision)
                pages, items = Pages(request, page=1), ()
            self.look_up(items)
        yield items

    def keys(self, start: bytes, end: bytes, revision: int) -> Iterator[KeyValue]:
        """Like `pages`, key by key."""
        return chain.from_iterable(self.pages(start, end, revision))

    def current_keys(self, start: bytes, end: bytes) -> Iterator[KeyValue]:
        """Yield the keys of a range, and continue at a newer revision after a compaction."""
        while True:
            try:
                for page in self.pages(start, end, 0):
                    yield from page
                    start = page[-1].key + b"\0" if page else start
                return
            except Compacted:
                continue

    def look_up(self, items: Iterable[KeyValue]) -> None:
        """Request the unknown leases of many keys together."""
        if len(self._leases) > LEASES_KEPT_MAX:
            self._leases.clear()
        unknown = [lease for lease in {item.lease for item in items} if lease and lease not in self._leases]
        sender = self.kv._sender
        for at in range(0, len(unknown), LEASES_IN_FLIGHT):
            some = unknown[at : at + LEASES_IN_FLIGHT]
            results = [sender.runner.begin(_time_to_live(lease), sender.timeout) for lease in some]
            self._leases.update((lease, result()) for lease, result in zip(some, results, strict=True))

    def remaining_s(self, item: KeyValue) -> int:
        """Return the whole seconds that the key's lease has left; -1 if it has ended."""
        return self._lease_of(item)[0]

    def granted_s(self, item: KeyValue) -> int:
        """Return the TTL with which the key's lease was granted."""
        return self._lease_of(item)[1]

    def is_renewed(self, item: KeyValue) -> bool:
        """Return whether a key lives as long as a process, like a lock or a registration."""
        if not item.lease:
            return False
        remaining_s, granted_s, is_ttl = self._lease_of(item)
        is_lock = item.key.endswith(key_of(b"/", item.lease))
        return is_lock or (remaining_s >= 0 and granted_s <= RENEWED_TTL_MAX_S and not is_ttl)

    def recognizer(self, revision: int = 0) -> Recognizer:
        """Return a recognizer of the keys of queued jobs and schedules at a revision; 0: the current one."""

        def read(key: bytes) -> bytes:
            try:
                item = self.kv.get(key, revision=revision)
            except PermissionDenied:  # The users of a queue may read all of its keys.
                return b""
            return b"" if item is None else item.value

        return Recognizer(read)

    def _lease_of(self, item: KeyValue) -> tuple[int, int, bool]:
        if item.lease not in self._leases:
            self.look_up([item])
        return self._leases[item.lease]


def _time_to_live(lease: int) -> Operation[tuple[int, int, bool]]:
    def facts(response: LeaseTimeToLiveResponse) -> tuple[int, int, bool]:
        return response.TTL, response.grantedTTL, response.countsStops

    return Operation(TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease, kind=True).SerializeToString(), facts)
