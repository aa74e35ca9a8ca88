"""Reads and writes the tie-breaker record of a cluster, which can be in any storage that supports compare-and-swap.

The record is outside the cluster, and lets half of the voters continue (`raftkv.node.tie_breaker`). It has a term, and
the `half` of the voters that has won this term.
"""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any, Final, Protocol, TypeVar, runtime_checkable

from raftkv.errors import Outcome, Unavailable
from raftkv.node.tie_breaker import TieBreakerRecord
from raftkv.system.daemon_call import fill

T = TypeVar("T")

CLOSE_S = 0.5
"""When a record is closed, a request in progress gets this time to finish before its thread is abandoned."""
RACES_MAX: Final = 20
"""Maximum number of races (`_race`) that test whether a new record's server has an atomic compare-and-swap. SeaweedFS
4.09 lets both writers win in most races.
"""
RACES_S: Final = 1.0
"""Time after which no further race begins, so that the test of a distant server ends in time."""
SECOND_WRITE_S: Final = 0.5
"""Time to wait for the second write of a race after the first one. SeaweedFS 4.18 delays the loser by two seconds."""
PROBE: Final = b"probe".ljust(128)
"""The data of a *probe*, the test write of `check_writable`. It is about as large as a record, but is none, so that it
could never bring back an older term.
"""
NO_COMPARE_AND_SET: Final = "the server does not support compare-and-set, which the record needs"
NOT_ATOMIC: Final = f"{NO_COMPARE_AND_SET}: it accepted two simultaneous writes with the same condition"


@dataclass(frozen=True, slots=True)
class Stored:
    """The content of an object, and its version. Every change gives it a version that it never had before."""

    data: bytes
    version: str


class RecordStore(Protocol):
    """Stores one small object outside the cluster. The methods block the calling thread, and only one thread calls them
    at a time. Data is durable when `write` returns.
    """

    def read(self) -> Stored | None:
        """Return the latest content; None if the object does not exist. Raises Unavailable if it cannot be read."""
        ...

    def write(self, data: bytes, version: str | None) -> str | None:
        """Replace the object if its version is `version`, or create it if it does not exist and `version` is None.

        Returns:
            The new version; None if the condition was false.

        Raises:
            Unavailable: the write failed. Its `outcome` tells whether it might have been applied.
        """
        ...

    def check_writable(self) -> None:
        """Raise Unavailable if a write would fail. It neither changes nor creates the object."""
        ...

    def with_own_connection(self) -> RecordStore:
        """Return a store for the same object, with a separate connection. The caller closes it."""
        ...

    def has_record_with_prefix(self, prefix: str) -> bool:
        """Return whether the name of any record here begins with `prefix`. Raises Unavailable if listing fails."""
        ...

    def close(self) -> None:
        """Close connections."""
        ...


@runtime_checkable
class DoubtfulRecordStore(RecordStore, Protocol):
    """A store whose protocol many servers implement, some of them without an atomic compare-and-swap."""

    def rivals(self) -> tuple[RecordStore, RecordStore]:
        """Return two stores for the same object, with separate connections, for a race. The caller closes both."""
        ...

    def undo_creation(self) -> None:
        """Delete the object if this instance has created it. Raises Unavailable if it might still exist."""
        ...


class _Worker:
    """The thread that uses a store, and closes it in the end."""

    def __init__(self, record_store: RecordStore) -> None:
        self.record_store = record_store
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._work, name="raftkv-tie-breaker", daemon=True)
        self._thread.start()

    async def run(self, job: Callable[[], T]) -> T:
        done: Future[T] = Future()
        self._jobs.put((job, done))
        return await asyncio.wrap_future(done)

    async def close(self) -> None:
        self._jobs.put(None)
        await asyncio.to_thread(self._thread.join, CLOSE_S)

    def _work(self) -> None:
        while (entry := self._jobs.get()) is not None:
            job, done = entry
            if done.set_running_or_notify_cancel():
                fill(done, job)
        with suppress(OSError):
            self.record_store.close()


class Record:
    """Implements `raftkv.node.tie_breaker.TieBreakerPort`.

    A request might hang, for example on a file server that is down, so all requests run on a thread for which the node
    never has to wait. They run one at a time: even a cancelled request must end before the next one begins.
    """

    def __init__(self, record_store: RecordStore, *, cluster_id: int, record_id: int) -> None:
        self._record_store = record_store
        self._ids = {"cluster": f"{cluster_id:x}", "id": f"{record_id:x}"}
        self._known: tuple[TieBreakerRecord, str] | None = None
        """The last known content of the record and its version, so that a compare-and-swap needs only one request."""
        self.is_cut_off: Callable[[], bool] = lambda: False
        """Whether a failover test (`raftkv drill`) keeps this node from taking over."""
        self._worker = _Worker(record_store)
        self._prober = _Worker(record_store.with_own_connection())
        """A probe can hang, and a refusal closes its connection. Neither may delay a takeover."""

    async def read(self) -> TieBreakerRecord:
        return await self._worker.run(self._read)

    async def swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        if self.is_cut_off():
            raise Unavailable("cut off by a drill", outcome=Outcome.NOT_APPLIED)
        return await self._worker.run(lambda: self._swap(expected, new))

    async def check_writable(self) -> None:
        await self._prober.run(self._prober.record_store.check_writable)

    async def create(self, first: TieBreakerRecord) -> None:
        await self._worker.run(lambda: self._create(first))

    async def has_cluster(self) -> bool:
        """Return whether the cluster has a record here, with any random ID. Raises Unavailable if listing fails."""
        return await self._worker.run(lambda: self._record_store.has_record_with_prefix(f"{self._ids['cluster']}-"))

    async def close(self) -> None:
        await asyncio.gather(self._worker.close(), self._prober.close())

    def _read(self) -> TieBreakerRecord:
        self._known = None
        stored = self._record_store.read()
        if stored is None:
            raise Unavailable("the record does not exist", outcome=Outcome.NOT_APPLIED)
        record = self._decode(stored.data)
        self._known = (record, stored.version)
        return record

    def _swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        is_fresh = self._known is None or self._known[0] != expected
        while True:
            if is_fresh:
                self._read()
            assert self._known is not None
            found, version = self._known
            if found != expected:
                return False
            self._known = None
            written = self._record_store.write(self._encode(new), version)
            if written is not None:
                self._known = (new, written)
                return True
            if is_fresh:
                return False
            is_fresh = True  # This node knew only an outdated version of the record, so read the record again.

    def _create(self, first: TieBreakerRecord) -> None:
        """Create the record, and check its storage: some servers ignore conditions that they do not support."""
        # The first version is a draft, which differs from the final record only in trailing spaces.
        record_store, data = self._record_store, self._encode(first)
        try:
            draft = record_store.write(data + b" ", None)
            if draft is not None:
                if isinstance(record_store, DoubtfulRecordStore):
                    draft = _race(record_store, data, time.monotonic() + RACES_S)
                self._known = (first, _replace_draft(record_store, data, draft))
                return
        except Unavailable:
            # Members need no permission to delete, so the deletion may fail.
            if isinstance(record_store, DoubtfulRecordStore):
                with suppress(Unavailable):
                    record_store.undo_creation()
            raise
        raise Unavailable("the record exists already", outcome=Outcome.NOT_APPLIED)

    def _encode(self, record: TieBreakerRecord) -> bytes:
        half = [f"{node:x}" for node in sorted(record.half)]
        return json.dumps({**self._ids, "term": record.term, "half": half}).encode()

    def _decode(self, data: bytes) -> TieBreakerRecord:
        try:
            fields = json.loads(data)
            ids = {name: fields[name] for name in self._ids}
            record = TieBreakerRecord(int(fields["term"]), frozenset(int(node, 16) for node in fields["half"]))
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
            raise Unavailable(
                "the stored value is not a valid tie-breaker record", outcome=Outcome.NOT_APPLIED
            ) from None
        if ids != self._ids:
            raise Unavailable("the record belongs to another cluster", outcome=Outcome.NOT_APPLIED)
        return record


def _replace_draft(record_store: RecordStore, data: bytes, draft: str) -> str:
    """Replace the version `draft`, and check that writes with outdated conditions fail. Returns the new version."""
    version = record_store.write(data, draft)
    if version is None or record_store.write(data, draft) is not None or record_store.write(data, None) is not None:
        raise Unavailable(NO_COMPARE_AND_SET)
    return version


class _Racer:
    """One of the two writers of a race, with its own connection and thread."""

    def __init__(self, record_store: RecordStore) -> None:
        self._record_store = record_store
        self._thread = ThreadPoolExecutor(1, "raftkv-tie-breaker-race")

    def read(self) -> Future[str]:
        return self._thread.submit(_version_of, self._record_store)

    def write(self, data: bytes, version: str) -> Future[bool]:
        return self._thread.submit(_wins, self._record_store, data, version)

    def close(self) -> None:
        """Close the connection after the current request, without waiting for it."""
        self._thread.submit(self._record_store.close)
        self._thread.shutdown(wait=False)


def _race(record_store: DoubtfulRecordStore, data: bytes, end: float) -> str:
    """Let two connections replace the same version at once, repeatedly until the monotonic time `end`. Some servers
    test the condition and store the object in separate steps, which only concurrent writes can reveal.

    Returns the last version as a read reports it, because other members get their versions from reads.
    """
    first, second = record_store.rivals()
    with closing(_Racer(first)) as one, closing(_Racer(second)) as other:
        for number in range(1, RACES_MAX + 1):
            # Reading also opens both connections, so that no handshake delays one of the writes.
            version, _ = (read.result() for read in (one.read(), other.read()))
            # An ETag is a hash of the content, so every write needs a content of its own.
            draft = data + b" " * (2 * number)
            writes = one.write(draft, version), other.write(draft + b" ", version)
            wait(writes, return_when=FIRST_COMPLETED)
            done, waiting = wait(writes, timeout=SECOND_WRITE_S)
            if sum(write.result() for write in done) > 1:
                raise Unavailable(NOT_ATOMIC)
            if waiting or time.monotonic() >= end:
                break
    return _version_of(record_store)


def _version_of(record_store: RecordStore) -> str:
    stored = record_store.read()
    if stored is None:
        raise Unavailable("the server does not return the record that it has just stored")
    return stored.version


def _wins(record_store: RecordStore, data: bytes, version: str) -> bool:
    try:
        return record_store.write(data, version) is not None
    except Unavailable as error:
        if error.outcome is not Outcome.NOT_APPLIED:
            raise
        return False  # Amazon answers the loser of a race with status 409.
