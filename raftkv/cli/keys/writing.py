"""Writes changes in one transaction if the servers accept it, and otherwise in many, with several in flight."""

from __future__ import annotations

import asyncio
import signal
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import filterfalse, islice
from typing import Final

from raftkv.cli.keys.changes import Change
from raftkv.cli.keys.rows import BadInput, Expiry
from raftkv.cli.keys.spelling import shown
from raftkv.cli.keys.spool import Spool
from raftkv.cli.signals import SIGNALS
from raftkv.client import Client
from raftkv.client.bulk import CHUNK_BYTES, CHUNK_ROWS, CHUNKS_IN_FLIGHT
from raftkv.client.operation import TXN, Operation
from raftkv.errors import REQUEST_TOO_LARGE, TOO_MANY_OPERATIONS, Outcome, RequestError
from raftkv.pb.job_keys import FAILED_NOTES
from raftkv.pb.rpc_pb2 import Compare, TxnRequest, TxnResponse

ATOMIC_CHANGES_MAX: Final = 10_000
ATOMIC_BYTES_MAX: Final = 3 << 19
"""One transaction is tried up to these limits. By default, servers accept this size, but only 128 changes."""
LEASE_ATTEMPTS: Final = 3

Result = Callable[[], TxnResponse]
"""Waits for the response to a transaction."""


class Writer:
    """Writes changes, and records what it has written, also if it fails.

    Attributes:
        written: number of acknowledged changes.
        revisions: the revisions of their transactions.
        is_in_doubt: whether further changes might have been applied.
        is_interrupted: whether SIGINT or SIGTERM has ended the writing.
    """

    def __init__(self, kv: Client) -> None:
        self.written = 0
        self.revisions: set[int] = set()
        self.is_in_doubt = False
        self.is_interrupted = False
        self._sender = kv.sender
        self._flying: deque[tuple[list[Change], Result]] = deque()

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

    def write(self, changes: Spool[Change]) -> None:
        """Write changes of distinct keys. A transaction whose condition fails is skipped. After a signal, only the
        transactions in flight are finished, so that the caller knows what was written.

        Raises:
            RequestError: some changes were not written.
        """
        first = next(_groups(changes, ATOMIC_CHANGES_MAX, ATOMIC_BYTES_MAX), [])
        might_fit = len(first) == len(changes) > 0
        handlers = [signal.signal(number, self._interrupt) for number in SIGNALS]
        try:
            if might_fit:
                self._write_groups([sorted(first, key=_is_note)])
            else:
                self._write_groups(_groups(filterfalse(_is_note, changes), CHUNK_ROWS, CHUNK_BYTES))
                if self.written < len(changes) and not self.is_interrupted:
                    self._write_groups(_groups(filter(_is_note, changes), CHUNK_ROWS, CHUNK_BYTES))
        finally:
            while self._flying:  # The caller reports what was written, so no write may follow.
                with suppress(RequestError):
                    self._wait(*self._flying.popleft())
            for number, handler in zip(SIGNALS, handlers, strict=True):
                signal.signal(number, handler)

    def _write_groups(self, groups: Iterable[list[Change]]) -> None:
        for group, request in self._prepared(groups):
            if self.is_interrupted:
                break
            if len(self._flying) >= CHUNKS_IN_FLIGHT:
                self._settle(*self._flying.popleft())
            self._flying.append((group, self._send(request)))
        while self._flying:
            self._settle(*self._flying.popleft())

    def _prepared(self, groups: Iterable[list[Change]]) -> Iterator[tuple[list[Change], TxnRequest]]:
        """Build requests in advance. A server often answers all transactions in flight together, and then has no work."""
        rest = iter(groups)
        while ready := [(group, self._request(group)) for group in islice(rest, CHUNKS_IN_FLIGHT)]:
            yield from ready

    def _interrupt(self, *_: object) -> None:
        self.is_interrupted = True

    def _settle(self, group: list[Change], result: Result, attempts: int = LEASE_ATTEMPTS) -> None:
        try:
            self._wait(group, result)
        except RequestError as error:
            if len(group) > 1 and (error.message.startswith(TOO_MANY_OPERATIONS) or _is_too_large(error)):
                for part in _groups(group, min(CHUNK_ROWS, (len(group) + 1) // 2), CHUNK_BYTES):
                    self._settle(part, self._send(self._request(part)))
            elif attempts > 1 and self._sender.expiry.forget(error) and self._sender.evictable.forget(error):
                # A lease with a short TTL has ended.
                self._settle(group, self._send(self._request(group)), attempts - 1)
            else:
                raise

    def _wait(self, group: list[Change], result: Result) -> None:
        try:
            response = result()
        except RequestError as error:
            self.is_in_doubt |= error.outcome is Outcome.UNKNOWN and not _is_too_large(error)
            raise
        if not response.succeeded:
            return
        self.written += len(group)
        # If its keys were already deleted, a transaction has the revision of somebody else's write.
        if any(one.HasField("response_put") or one.response_delete_range.deleted for one in response.responses):
            self.revisions.add(response.header.revision)

    def _request(self, group: list[Change]) -> TxnRequest:
        request = TxnRequest()
        add = request.success.add
        leases = iter(self._leases_for([change[3] for change in group if change[3]]))
        for key, _, value, expiry, _, undo in group:
            if undo:
                request.compare.add(key=key, target=Compare.MOD, mod_revision=undo[0])
            if value is None:
                add().request_delete_range.key = key
                continue
            put = add().request_put
            put.key, put.value = key, value
            if expiry:
                put.lease = next(leases)
            elif undo:
                put.lease = undo[1]
        return request

    def _send(self, request: TxnRequest) -> Result:
        operation = Operation[TxnResponse](TXN, request.SerializeToString(), lambda response: response)
        return self._sender.runner.begin(operation, self._sender.timeout)

    def _leases_for(self, expiries: list[Expiry]) -> list[int]:
        """Request the missing leases together, because the keys of a cache have many different TTLs."""
        sender = self._sender
        wanted = [(sender.evictable if is_evictable else sender.expiry, ttl) for ttl, is_evictable in expiries]
        found = [leases.at_hand(ttl) for leases, ttl in wanted]
        missing = [one for one, lease in zip(wanted, found, strict=True) if not lease]

        async def take_all(_: object) -> list[int]:
            return await asyncio.gather(*(leases.take(ttl, timeout=sender.timeout) for leases, ttl in missing))

        taken = iter(sender.runner.run(take_all, sender.timeout) if missing else ())
        return [lease or next(taken) for lease in found]


def _is_note(change: Change) -> bool:
    """The notes of failed jobs are written last, because a queue ignores those that are older than their job."""
    return b"/" + FAILED_NOTES in change[0]


def _is_too_large(error: RequestError) -> bool:
    return error.message.startswith((REQUEST_TOO_LARGE, "grpc: received message larger than max"))


def _groups(changes: Iterable[Change], count_max: int, bytes_max: int) -> Iterator[list[Change]]:
    group: list[Change] = []
    size = 0
    for change in changes:
        own = len(change[0]) + len(change[2] or b"")
        if group and (len(group) == count_max or size + own > bytes_max):
            yield group
            group, size = [], 0
        group.append(change)
        size += own
    if group:
        yield group
