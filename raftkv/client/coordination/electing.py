"""Elections for asyncio and for threads. The first candidate in a queue of keys leads, and publishes a value in its
key.

`on_loop` makes a blocking method that runs a coroutine method on the client's event loop (`threads/forwarding.py`). A
`Feed` is an iterator that waits for each item, and ends when it is closed.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections import deque
from collections.abc import Callable
from typing import Final, Self

from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.cancelling import is_cancelled
from raftkv.client.closing import AsyncFeed, Feed
from raftkv.client.coordination.contender import AsyncContender
from raftkv.client.coordination.contender_sync import Contender
from raftkv.client.coordination.key_queue import KeyQueue
from raftkv.client.coordination.leasing import checked_wait, not_in_time
from raftkv.client.coordination.leasing_sync import in_a_thread
from raftkv.client.coordination.local_mutex import Caller, this_task
from raftkv.client.coordination.loop_tasks import EngineProvider
from raftkv.client.threads.forwarding import forwarded_property, on_loop, with_docstring_of
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.engine import Engine
from raftkv.client.values import KeyValue
from raftkv.client.watches.watching import AsyncWatch
from raftkv.durations import Duration
from raftkv.errors import Cancelled, Compacted, DeadlineExceeded, Outcome, StillTaken

_NOTHING_NEW: Final = "no new leader or value"


class Candidate(AsyncContender):
    """A candidate in an election, on the client's event loop. `Election` and `AsyncElection` wrap it."""

    NEVER_OURS = "not elected: campaign first"

    def __init__(
        self,
        engine_provider: EngineProvider,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[Candidate], object] | None = None,
    ) -> None:
        """Arguments are those of `AsyncContender`. The client requests a new lease for every election."""
        queue = KeyQueue(engine_provider, name, timeout=timeout, is_election=True)
        super().__init__(engine_provider, name, ttl, timeout=timeout, lease=None, on_lost=on_lost, queue=queue)

    @property
    def is_leader(self) -> bool:
        """Whether this candidate leads, as far as this client knows. This property sends no request."""
        return self.is_ours

    async def campaign(self, value: Value, *, timeout: Duration | None = None) -> None:
        """Become a candidate, and wait until elected. If this candidate leads already, only change its value.

        Threads or tasks that share this object are separate candidates, and only one of them leads at a time.

        Args:
            value: the leader's value, for example its address.
            timeout: seconds; None: no limit; 0: lead only if no other candidate does.

        Raises:
            DeadlineExceeded: this candidate was not elected in time, and has left the election. The error is a
                `StillTaken` if another one leads.
            LeaseLost: the lease was revoked, so this candidate does not lead. A waiting candidate outlasts outages.
        """
        caller = this_task()
        if self.leads(caller):
            await self.proclaim(value, timeout=checked_wait(timeout) or None)
            return
        await self.campaign_for(caller, value, timeout)

    def leads(self, caller: Caller) -> bool:
        """Return whether this thread or task is the leader."""
        return self.is_leader and self.is_acquired_by(caller)

    async def campaign_for(self, caller: Caller, value: Value, timeout: Duration | None) -> None:
        """`campaign` on behalf of the thread or task `caller`, which must not lead yet."""
        data = to_bytes(value, "value")
        wait, what = checked_wait(timeout), f"not elected in {self.name!r}"
        if wait != 0:
            await self._wait_in_queue(data, wait, what, caller=caller)
        elif not await self._wait_in_queue(data, self._timeout, what, caller=caller, may_wait=False):
            raise StillTaken(what, outcome=Outcome.NOT_APPLIED)

    async def proclaim(self, value: Value, *, timeout: Duration | None = None) -> None:
        """Change this leader's value.

        Raises:
            LeaseLost: this candidate does not lead any more.
            RuntimeError: this candidate was never elected.
        """
        if not self._is_ours:
            raise RuntimeError(self.NEVER_OURS)
        self.require()
        await self._queue.set_value(self.ownership.entry, self._lease, to_bytes(value, "value"), self.seconds(timeout))

    async def resign(self, *, timeout: Duration | None = None) -> None:
        """Give up the leadership, so that the next candidate leads. Does nothing if this candidate does not lead.

        Raises:
            RequestError: no server has answered in time. The next candidate leads as soon as a server answers, or when
                the lease expires.
        """
        await self.release(timeout=timeout)

    async def leader(self, *, timeout: Duration | None = None) -> KeyValue | None:
        """Return the leader's key with its value; None if there is no leader."""
        _, leader = await self._queue.owner(timeout=self.seconds(timeout))
        return leader

    def observe(self) -> AsyncObservation:
        """Iterate over the current leader, every later leader, and every new value that a leader sets."""
        return AsyncObservation(self._engine_provider, self._queue)

    async def __aenter__(self) -> Self:
        self.enter_block(this_task(), is_owner=False)
        return self

    def __repr__(self) -> str:
        return f"<raftkv election {self.name!r}{' (we lead)' if self.is_leader else ''}>"


class AsyncObservation(AsyncFeed[KeyValue]):
    """Iterates over the keys and values of successive leaders. Create it with `AsyncElection.observe`."""

    def __init__(self, engine_provider: EngineProvider, contention: KeyQueue) -> None:
        self._engine_provider = engine_provider
        self._queue = contention
        self._watch: AsyncWatch | None = None
        self._watched_on: Engine | None = None
        self._asking: asyncio.Task[tuple[int, KeyValue | None]] | None = None
        self._leader: bytes | None = None
        """The leader's key; None if there is no leader."""
        self._revision = 0
        """The revision up to which all leaders are known; 0 if the next read is that of the current leader."""
        self._last = (b"", 0)
        """Key and revision of the value that was found last."""
        self._pending: deque[KeyValue] = deque()

    def __repr__(self) -> str:
        return f"<raftkv observation of {self._queue.prefix!r}{' (closed)' if self._closed else ''}>"

    async def next(self, *, timeout: Duration | None = None) -> KeyValue:
        """Wait for the next leader, or for a new value of the current leader. The first call of `next` returns the
        current leader. Leaders that are elected between two calls are not missed, even if a call times out, so a slow
        reader gets former leaders first. If a compaction has deleted those, it continues with the current leader.

        Args:
            timeout: seconds; None: no limit; 0: wait only for the response to a read of the leader.

        Raises:
            DeadlineExceeded: there was no new leader or value in time.
            Cancelled: this object or the client is closed.
        """
        wait = checked_wait(timeout)
        limit = asyncio.timeout(wait or None)
        is_late = False
        try:
            async with limit:
                while not self._pending:
                    await self._wait_for_change(may_wait=wait != 0)
        except TimeoutError:
            is_late = limit.expired()
            if not is_late:
                raise
        del limit  # As in `AsyncWatch.next`, delete `limit` so that no reference cycle remains.
        if is_late:
            raise not_in_time(_NOTHING_NEW, timeout)
        return self._pending.popleft()

    async def _wait_for_change(self, *, may_wait: bool) -> None:
        """Wait for changes. Unless `may_wait`, raise DeadlineExceeded if none has arrived."""
        if self._closed:
            raise _closed_error()
        watch = self._watch
        if watch is None or self._watched_on is not self._engine_provider.current_engine():
            await self._begin(math.inf if may_wait else None)
            return
        try:
            batch = await watch.next(timeout=None if may_wait else 0)
        except DeadlineExceeded:
            if may_wait:
                raise
            raise not_in_time(_NOTHING_NEW, 0) from None
        except Compacted:
            self._revision = 0
            await self._stop_watching()
            return
        for event in batch:
            self._revision = event.item.mod_revision
            is_candidate = event.kind == "put" and self._queue.has_contender(event.item)
            if self._leader is None and is_candidate:  # There is no other leader, so this candidate leads.
                self._leader = event.key
            if event.key == self._leader:
                if not is_candidate:
                    await self._stop_watching()
                    return
                self._report(event.item)

    def _report(self, leader: KeyValue) -> None:
        if (leader.key, leader.mod_revision) != self._last:
            self._last = (leader.key, leader.mod_revision)
            self._pending.append(leader)

    async def _begin(self, timeout: float | None) -> None:
        """Read the leader at the last known revision, such as that of a resignation, and watch all later changes."""
        self._asking = asyncio.ensure_future(self._queue.owner(timeout=timeout, at=self._revision))
        try:
            revision, leader = await self._asking
        except asyncio.CancelledError:
            if is_cancelled() or not self._closed:
                raise
            raise _closed_error() from None
        finally:
            self._asking = None
        if self._closed:
            return
        self._revision = revision
        self._leader = None if leader is None else leader.key
        self._watched_on = self._engine_provider.current_engine()
        self._watch = self._queue.watch(self._leader, revision=revision + 1)
        if leader is not None:
            self._report(leader)

    async def _stop_watching(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.close()

    async def close(self) -> None:
        """End all iterations over this object. This method can be called several times."""
        self._closed = True
        if self._asking is not None:
            self._asking.cancel()
        await self._stop_watching()


def _closed_error() -> Cancelled:
    return Cancelled("the observation is closed", outcome=Outcome.NOT_APPLIED)


class Election(Contender[Candidate]):
    """An election. Create it with `Client.election`. The object uses a `Candidate` on the client's event loop."""

    def __init__(
        self,
        runner: Runner,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[Election], object] | None = None,
    ) -> None:
        told = in_a_thread(on_lost, self)
        super().__init__(runner, Candidate(runner, name, ttl, timeout=timeout, on_lost=told))

    is_leader: Final[bool] = forwarded_property(Candidate.is_leader)

    @with_docstring_of(Candidate.campaign)
    def campaign(self, value: Value, *, timeout: Duration | None = None) -> None:
        caller = threading.current_thread()
        if self._inner.leads(caller):
            self.proclaim(value, timeout=checked_wait(timeout) or None)
            return
        self._wait_in_queue(lambda: self._inner.campaign_for(caller, value, timeout), checked_wait(timeout))

    @with_docstring_of(Candidate.proclaim)
    def proclaim(self, value: Value, *, timeout: Duration | None = None) -> None:
        self._runner.run(lambda _: self._inner.proclaim(value, timeout=timeout), self._inner.seconds(timeout))

    @with_docstring_of(Candidate.resign)
    def resign(self, *, timeout: Duration | None = None) -> None:
        self._runner.finish(lambda _: self._inner.resign(timeout=timeout), self._inner.seconds(timeout))

    leader = on_loop(Candidate.leader)

    def observe(self) -> Observation:
        """Iterate over the current leader, every later leader, and every new value that a leader sets."""
        observation = Observation(self._runner, self._inner.observe())
        observation._client = self._client
        return observation

    def __enter__(self) -> Self:
        self._inner.enter_block(threading.current_thread(), is_owner=False, block=self._guarded_block())
        return self


class Observation(Feed[KeyValue]):
    """Iterates over the keys and values of successive leaders. Create it with `Election.observe`."""

    _client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(self, runner: Runner, observation: AsyncObservation) -> None:
        self._runner = runner
        self._inner = observation

    def __repr__(self) -> str:
        return repr(self._inner)

    next = on_loop(AsyncObservation.next)

    def close(self) -> None:
        """Stop observing. After `close`, iterations over this object end. This method can be called several times."""
        self._closed = True
        self._runner.run_if_open(lambda _: self._inner.close())
