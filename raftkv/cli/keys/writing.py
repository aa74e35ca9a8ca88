"""Writes changes in one transaction if the servers accept it, and otherwise in many, with several in flight.

*Work* is the keys of queued jobs and schedules, and a *setting* is any other key (`raftkv.cli.keys.work`). Keys with a
TTL share leases, which the client caches in `sender.expiry`, or in `sender.evictable` if a full store may delete the
keys.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Final

from raftkv.cli.keys.changes import ABSENT, Change
from raftkv.cli.keys.rows import BadInput, Expiry
from raftkv.cli.keys.spelling import shown
from raftkv.cli.keys.spool import Spool
from raftkv.cli.keys.work import Work
from raftkv.cli.signals import ending_signals, handled_by
from raftkv.client import Client
from raftkv.client.bulk import CHUNK_BYTES, CHUNK_ROWS, CHUNKS_IN_FLIGHT
from raftkv.client.operation import TXN, Operation
from raftkv.errors import REQUEST_TOO_LARGE, TOO_MANY_OPERATIONS, Outcome, RequestError
from raftkv.pb.rpc_pb2 import Compare, TxnRequest, TxnResponse

ATOMIC_CHANGES_MAX: Final = 10_000
ATOMIC_BYTES_MAX: Final = 3 << 19
"""One transaction is tried up to these limits. By default, servers accept this size, but only 128 changes."""
LEASE_ATTEMPTS: Final = 3

Bundle = tuple[Change, ...]
"""Changes that must be in one transaction: a setting, or all keys of a job."""
Group = list[Bundle]
"""The changes of a transaction."""
Result = Callable[[], TxnResponse]
"""Waits for the response to a transaction."""


class Writer:
    """Writes changes, and records what it has written, also if it fails.

    Attributes:
        written: number of acknowledged changes.
        revisions: the revisions of their transactions.
        is_in_doubt: whether further changes might have been applied.
        is_interrupted: whether a signal has ended the writing.
    """

    def __init__(self, kv: Client) -> None:
        self.written = 0
        self.revisions: set[int] = set()
        self.is_in_doubt = False
        self.is_interrupted = False
        self._sender = kv._sender
        self._in_flight: deque[tuple[Group, Result]] = deque()

    def checked(self, changes: Iterable[Change]) -> Iterator[Change]:
        """Yield the changes, and then ask the servers whether they accept the largest, without applying it.

        Raises:
            BadInput: it is too large.
        """
        largest, size = None, CHUNK_BYTES
        for change in changes:
            if (own := len(change[0]) + len(change[2] or b"")) > size:
                largest, size = change, own
            yield change
        if largest is None:
            return
        key, line, value = largest[:3]
        never = Compare(key=key, target=Compare.VERSION, result=Compare.LESS, version=0)
        request = TxnRequest(compare=[never], success=[{"request_put": {"key": key, "value": value}}])
        try:
            self._send(request)()
        except RequestError as error:
            if not _is_too_large(error):
                raise
            limit = "the servers' --max-request-bytes, by default 1.5 MiB"
            raise BadInput(line, f"{shown(key[:200])} has {size:,} bytes; allowed: {limit}") from None

    def write(self, changes: Spool[Change], work: Mapping[bytes, Work]) -> None:
        """Write changes of distinct keys, beginning with those in `work`. A transaction whose condition fails is skipped.
        After a signal, only the transactions in flight are finished, so that the caller knows what was written.

        Raises:
            RequestError: some changes were not written.
        """
        large = _groups(_bundles(changes, work), ATOMIC_CHANGES_MAX, ATOMIC_BYTES_MAX)
        first = next(large, [])
        might_fit = _count(first) == len(changes) > 0
        small = _groups(chain(first, chain.from_iterable(large)), CHUNK_ROWS, CHUNK_BYTES)
        with handled_by(self._interrupt, ending_signals()):
            try:
                self._write_groups([first] if might_fit else small)
            finally:
                while self._in_flight:  # The caller reports what was written, so no write may follow.
                    with suppress(RequestError):
                        self._wait(*self._in_flight.popleft())

    def _write_groups(self, groups: Iterable[Group]) -> None:
        for group, request in self._prepared(groups):
            if self.is_interrupted:
                break
            if len(self._in_flight) >= CHUNKS_IN_FLIGHT:
                self._wait_and_retry(*self._in_flight.popleft())
            self._in_flight.append((group, self._send(request)))
        while self._in_flight:
            self._wait_and_retry(*self._in_flight.popleft())

    def _prepared(self, groups: Iterable[Group]) -> Iterator[tuple[Group, TxnRequest]]:
        """Build requests in advance. A server often answers all transactions in flight together, and then has no work."""
        rest = iter(groups)
        while ready := [(group, self._request(group)) for group in islice(rest, CHUNKS_IN_FLIGHT)]:
            yield from ready

    def _interrupt(self, *_: object) -> None:
        self.is_interrupted = True

    def _wait_and_retry(self, group: Group, result: Result, attempts: int = LEASE_ATTEMPTS) -> None:
        try:
            self._wait(group, result)
        except RequestError as error:
            if len(group) > 1 and (error.message.startswith(TOO_MANY_OPERATIONS) or _is_too_large(error)):
                for part in _groups(group, min(CHUNK_ROWS, (_count(group) + 1) // 2), CHUNK_BYTES):
                    self._wait_and_retry(part, self._send(self._request(part)))
            elif attempts > 1 and self._sender.expiry.forget(error) and self._sender.evictable.forget(error):
                # A lease with a short TTL has ended.
                self._wait_and_retry(group, self._send(self._request(group)), attempts - 1)
            else:
                raise

    def _wait(self, group: Group, result: Result) -> None:
        try:
            response = result()
        except RequestError as error:
            self.is_in_doubt |= error.outcome is Outcome.UNKNOWN and not _is_too_large(error)
            raise
        if not response.succeeded:
            return
        self.written += _count(group)
        # If its keys were already deleted, a transaction has the revision of somebody else's write.
        if any(one.HasField("response_put") or one.response_delete_range.deleted for one in response.responses):
            self.revisions.add(response.header.revision)

    def _request(self, group: Group) -> TxnRequest:
        request = TxnRequest()
        add = request.success.add
        changes = list(chain.from_iterable(group))
        leases = iter(self._leases_for([change[3] for change in changes if change[3]]))
        for key, _, value, expiry, _, condition in changes:
            if condition:
                request.compare.add(key=key, target=Compare.MOD, mod_revision=condition[0])
            if value is None:
                add().request_delete_range.key = key
                continue
            put = add().request_put
            put.key, put.value = key, value
            if expiry:
                put.lease = next(leases)
            elif condition:
                put.lease = condition[1]
        return request

    def _send(self, request: TxnRequest) -> Result:
        operation = Operation[TxnResponse](TXN, request.SerializeToString(), lambda response: response)
        return self._sender.runner.begin(operation, self._sender.timeout)

    def _leases_for(self, expiries: list[Expiry]) -> list[int]:
        """Request the missing leases together, because the keys of a cache have many different TTLs."""
        sender = self._sender
        wanted = [(sender.evictable if is_evictable else sender.expiry, ttl) for ttl, is_evictable in expiries]
        found = [leases.take_cached(ttl) for leases, ttl in wanted]
        missing = [one for one, lease in zip(wanted, found, strict=True) if not lease]

        async def take_all(_: object) -> list[int]:
            return await asyncio.gather(*(leases.take(ttl, timeout=sender.timeout) for leases, ttl in missing))

        taken = iter(sender.runner.run(take_all, sender.timeout) if missing else ())
        return [lease or next(taken) for lease in found]


def _bundles(changes: Spool[Change], work: Mapping[bytes, Work]) -> Iterator[Bundle]:
    """Yield the jobs in order, then the schedules, then the settings.

    A worker must find a job whole. It would delete the metadata keys of a job that does not exist yet.
    """
    if not work:
        yield from zip(changes)
        return
    with Spool[tuple[bytes, int, bytes | None, Expiry | None, bytes]]() as ordered:
        ordered.extend(
            (_sort_key_of(work[key]), line, value, expiry, key)
            for key, line, value, expiry, *_ in changes
            if key in work
        )
        for _, rows in groupby(ordered, key=itemgetter(0)):
            yield tuple((key, line, value, expiry, None, ABSENT) for _, line, value, expiry, key in rows)
    yield from ((change,) for change in changes if change[0] not in work)


def _sort_key_of(work: Work) -> bytes:
    return b"job %b\0%b" % work if work.queue else b"schedule " + work.name


def _count(group: Group) -> int:
    return sum(map(len, group))


def _is_too_large(error: RequestError) -> bool:
    return error.message.startswith((REQUEST_TOO_LARGE, "grpc: received message larger than max"))


def _groups(bundles: Iterable[Bundle], count_max: int, bytes_max: int) -> Iterator[Group]:
    group: Group = []
    count = size = 0
    for bundle in bundles:
        own = 0
        for change in bundle:
            own += len(change[0]) + len(change[2] or b"")
        if group and (count + len(bundle) > count_max or size + own > bytes_max):
            yield group
            group, count, size = [], 0, 0
        group.append(bundle)
        count += len(bundle)
        size += own
    if group:
        yield group
