"""Computes hashes of the whole state, one at a time, with which the nodes can be compared.

A hash takes about two seconds per million keys. It occupies a thread and keeps a view of the state open, which prevents
LMDB from reusing pages. Callers that want the same revision share a computation. A caller never joins a computation
that has already begun, because its result might lack the latest writes.

If the store needs an open view to end, it aborts the hash (`CopyAbortedError`). The hash then begins again, unless the
node stops.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from raftkv.errors import TIMED_OUT, DeadlineExceeded, Outcome, RequestError, StorageError, Unavailable
from raftkv.state.mvcc.environment import CopyAbortedError
from raftkv.state.mvcc.hashing import StateHash

Prepare = Callable[[int], Awaitable[Callable[[], StateHash]]]
"""Opens a view of the state at a revision, and returns a function that hashes it on any thread."""


@dataclass(slots=True, eq=False)
class _Caller:
    answer: asyncio.Future[StateHash]
    deadline: asyncio.TimerHandle
    """The request fails if its computation has not begun by this deadline."""


class Hashes:
    """Collects requests for a hash on the event loop. `failed` is called with an unexpected exception."""

    def __init__(self, prepare: Prepare, *, failed: Callable[[BaseException], None]) -> None:
        self._prepare = prepare
        self._failed = failed
        self._wanted: dict[int, list[_Caller]] = {}
        """Callers by revision. The next hash is computed for the first revision in this dictionary."""
        self._work: asyncio.Task[None] | None = None

    async def at(self, revision: int, *, timeout_s: float) -> StateHash:
        """The hash of the state at `revision`; 0 selects the current revision. The computation of the hash must begin
        within `timeout_s`.

        Raises:
            Compacted, FutureRevision: the revision cannot be hashed.
            CorruptionError: a stored value is damaged.
            DeadlineExceeded: the computation did not begin in time.
            Unavailable: the node stops.
        """
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[StateHash] = loop.create_future()
        caller = _Caller(answer, loop.call_later(timeout_s, _time_out, answer))
        self._wanted.setdefault(revision, []).append(caller)
        if self._work is None:
            self._start_work()
        try:
            return await answer
        finally:
            caller.deadline.cancel()

    def fail_all(self, message: str) -> None:
        """Raise an error in all calls of `at` that still wait for the computation of their hash to begin."""
        for callers in self._wanted.values():
            _tell(callers, Unavailable(message, outcome=Outcome.NOT_APPLIED))
        self._wanted.clear()

    def _start_work(self) -> None:
        self._work = asyncio.get_running_loop().create_task(self._answer_all(), name="raftkv-hashes")
        self._work.add_done_callback(self._done)

    async def _answer_all(self) -> None:
        while self._wanted:
            revision = next(iter(self._wanted))
            callers = [caller for caller in self._wanted.pop(revision) if not caller.answer.done()]
            if callers:
                await self._answer(revision, callers)

    async def _answer(self, revision: int, callers: list[_Caller]) -> None:
        try:
            compute = await self._prepare(revision)
            if all(caller.answer.done() for caller in callers):
                return  # Deleting `compute` also closes its view of the state.
            for caller in callers:
                caller.deadline.cancel()
            _tell(callers, await asyncio.to_thread(compute))
        except CopyAbortedError:
            self._wanted.setdefault(revision, []).extend(callers)
        except (RequestError, StorageError) as error:
            _tell(callers, error)

    def _done(self, work: asyncio.Task[None]) -> None:
        self._work = None
        if work.cancelled():
            return
        if (error := work.exception()) is not None:
            self._failed(error)
        elif self._wanted:  # Some callers have requested hashes since the task last looked for requests.
            self._start_work()


def _tell(callers: list[_Caller], result: StateHash | RequestError | StorageError) -> None:
    for caller in callers:
        if caller.answer.done():
            continue
        if isinstance(result, Exception):
            caller.answer.set_exception(result)
        else:
            caller.answer.set_result(result)


def _time_out(answer: asyncio.Future[StateHash]) -> None:
    if not answer.done():
        answer.set_exception(DeadlineExceeded(TIMED_OUT, outcome=Outcome.NOT_APPLIED))
