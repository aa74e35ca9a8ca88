"""Periodic jobs: one process leads a schedule, and runs its job once per period.

    NAME         state of the last run: its period, whether it is done, and the leader that has written this
    NAME/LEASE   queue of the processes; the first one leads

    wait for the leadership ─► wait for a period ─► write "begun" ─► job ─► write "done" ─┐
                                     ▲                                                    │
                                     └────────────────────────────────────────────────────┘

The writes of "begun" and "done" are applied only if this process still leads the schedule. Once the run for a period is
recorded as done, no process runs the job for this period again. If the leader dies during a run, the next leader finds
the state "begun" and can repeat the run. A leader whose run exceeds its time limit resigns, with the same effect.

A leader with other *times* (its period or cron expression) than its predecessor begins with the next of its own
periods, as in a new schedule.

`PeriodicJob` works with the blocking and with the asynchronous client. The function `settled` awaits the results of an
asynchronous client, and returns the results of a blocking client unchanged. The job therefore runs as a task of an
asynchronous client, or on a thread with a blocking client, where `finished` runs the coroutines without an event loop.

In this module, `term` is the lock with which this process leads the schedule. It is no Raft term.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import os
import threading
import time
from abc import abstractmethod
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final, Literal, Protocol, get_args
from zoneinfo import ZoneInfo

from raftkv.client import calls
from raftkv.client.cancelling import is_cancelled
from raftkv.client.closing import AsyncClosing, Closing
from raftkv.client.coordination.asyncio_wrappers import AsyncLease
from raftkv.client.coordination.leasing import AsyncLost, checked_ttl
from raftkv.client.coordination.leasing_sync import Lease, LeaseLostEvent
from raftkv.client.coordination.loop_tasks import perform_with_retries
from raftkv.client.scheduling import registry
from raftkv.client.scheduling.attempts import (
    ATTEMPTS_MAX,
    REPORT_S,
    checked_time_limit,
    is_orderly,
    is_outage,
    log,
    retried_through_outage,
    retried_while_busy,
)
from raftkv.client.scheduling.leading import CancelledWhenLost, this_process
from raftkv.client.scheduling.periods import Missed, Period, RunState, next_run, periods_of, time_text
from raftkv.client.scheduling.running import (
    JobThreads,
    RunInProgress,
    TimeLimitExceeded,
    check_function,
    check_result,
    ending_forked_children,
)
from raftkv.client.sending import BlockingSender, SendingClient, mark_error_retrieved
from raftkv.client.threads.forks import UWSGI_ADVICE, forks_without_hooks
from raftkv.client.threads.forwarding import blocking, finished, settled, with_docstring_of
from raftkv.client.transacting import commit, counter_minimum_error
from raftkv.client.transaction import OPERATIONS, Condition, KeyReference, TxnBuilder, TxnOperation
from raftkv.client.transport.engine import closed_error
from raftkv.client.transport.rights import prefix_text
from raftkv.client.values import RangeResult, TxnResult
from raftkv.durations import Duration
from raftkv.errors import Cancelled, ConfigError, LeaseLost, PermissionDenied, RequestError
from raftkv.pb import rpc_pb2
from raftkv.system.shield import shielded

OnCrash = Literal["repeat", "skip"]
"""What to do if the process that runs a job dies, or if the job raises an exception."""

POLL_INTERVAL_S: Final = 60.0
"""Maximum time between two checks of the system clock, because an administrator might change the clock."""
RETRY_S: Final = 1.0
"""Pause after a job's first failure. It doubles after each further one."""
BLOCKING_SHARE: Final = 1 / 3
"""A warning is logged if a job blocks the event loop for this fraction of its TTL."""
PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 1.0
"""Maximum pause, after a failed request, before this process tries again to lead the schedule."""


class LockingClient(SendingClient, Protocol):
    """A client with locks."""

    @property
    def lock(self) -> Callable[..., Any]: ...


class TakenRun:
    """One run of a periodic job. Base class of `Run` (for threads) and `AsyncRun`.

    Attributes:
        id: the ID of the run, which is the same for every attempt in this period. Send this ID to other systems as an
            idempotency key.
        at: time at which the period begins, in UTC.
        attempt: number of this attempt, from 1. An attempt that an orderly stop has interrupted is not counted.
        lost: an event that is set when this process loses the leadership. Another process then repeats the run.
    """

    def __init__(self, schedule: PeriodicJob, term: Any, state: RunState, revision: int) -> None:
        self.id = schedule._id_of(state)
        self.at = datetime.fromtimestamp(state.at, UTC)
        self.attempt = state.attempt
        self.lost = term.lost
        self._is_done = False
        self._schedule = schedule
        self._term = term
        self._state = state
        self._revision = revision

    @property
    def fence(self) -> Condition:
        """A condition for transactions that holds while this process leads the schedule."""
        fence: Condition = self._term.fence
        return fence

    @property
    def fencing_token(self) -> int:
        """A 64-bit number that increases with each new leader, so that other systems can reject an earlier leader."""
        return self._state.token

    def require(self) -> None:
        """Raise an error if this process does not lead the schedule any more, as far as this client knows.

        Raises:
            LeaseLost: another process might lead the schedule now.
        """
        self._term.require()

    async def _finish(self, writes: tuple[TxnOperation, ...]) -> None:
        """See `AsyncRun.done`."""
        if self._is_done and writes:
            raise RuntimeError(f"{self!r} is done already: nothing was written")
        done = replace(self._state, is_done=True, succeeded_at=0, failing_since=0)
        await self._schedule._write_done(self._term, self._revision, done, writes)
        self._is_done = True

    def __repr__(self) -> str:
        return f"<raftkv run {self.id}, attempt {self.attempt}>"


class AsyncRun(TakenRun):
    """One run of a periodic job. See `AsyncClient.every`."""

    lost: AsyncLost

    async def done(self, *writes: TxnOperation) -> None:
        """Record that the run for this period is done, and apply `writes` in the same transaction. If the job does not
        call `done`, the client records the run as done when the job returns.

        Raises:
            LeaseLost: this process does not lead any more. In this case, nothing was written, and another process
                repeats the run.
            FailedPrecondition: a counter of `kv.op.increment` would fall below its `least` value. Nothing was written.
            RequestError: the request was refused, or the schedule was closed while this call waited through an outage.
        """
        await self._finish(writes)


class Run(TakenRun):
    """One run of a periodic job. See `Client.every`."""

    lost: LeaseLostEvent

    done = blocking(AsyncRun.done)


class PeriodicJob:
    """A periodic job. Base class of `Schedule` (for threads) and `AsyncSchedule`.

    Attributes:
        name: name of the schedule. A default name changes once, shortly after the start, if the store shows that it
            belongs to another function (`registry.py`).
    """

    def __init__(
        self,
        client: LockingClient,
        period: Period,
        job: Callable[[Any], Any],
        *,
        name: str | None,
        missed: Missed,
        on_crash: OnCrash,
        ttl: Duration,
        timezone: str | ZoneInfo | None = None,
        time_limit: Duration | None = None,
    ) -> None:
        if missed not in get_args(Missed) or on_crash not in get_args(OnCrash):
            raise ConfigError(
                f"missed is {missed!r} and on_crash {on_crash!r}; "
                f"allowed: {', '.join(get_args(Missed))}, and {', '.join(get_args(OnCrash))}"
            )
        check_function(job)
        self.name = name or registry.default_name(job)
        self._is_name_settled = bool(name)
        self._client = client
        self._periods = periods_of(period, timezone)
        self._time_limit_s = checked_time_limit(time_limit)
        self._job = job
        self._missed: Missed = missed
        self._repeats = on_crash == "repeat"
        self._ttl = checked_ttl(ttl)
        self._registration = registry.Registration(
            function=registry.function_of(job),
            source=registry.source_of(job),
            period=self._periods.text,
            timezone=self._periods.timezone,
            missed=missed,
            ttl=self._ttl,
            process=this_process(),
        )
        self._may_register = True
        self._is_refused = False
        self._lease: Any = None
        self._pause_s = PAUSE_MIN_S
        self._finishing: set[object] = set()
        """The calls of `_write_done` in progress. This process does not resign before they have ended."""
        self._was_cut_off = False
        """Whether this process has lost contact with the store since it last took over."""
        self._unconfirmed: RunState | None = None
        """The "begun" state whose write is not confirmed yet. The job has not been called for this attempt."""
        self._is_closed = False
        self._is_running = False
        self._pid = os.getpid()
        schedules, key = client._sender.schedules, name or registry.DEFAULT_PREFIX + self._registration.function
        other = schedules.get(key)
        if isinstance(other, PeriodicJob) and not other.is_closed():
            raise ConfigError(f"this client has a schedule {other.name!r} already; pass another name=")
        schedules[key] = self

    @abstractmethod
    def _new_lease(self) -> Any:
        """Return a new lease that is revoked when the client is closed."""

    @abstractmethod
    async def _call(self, run: RunState, term: Any, revision: int) -> TakenRun:
        """Call the job."""

    def _can_call(self) -> bool:
        """Whether this process could call the job now."""
        return True

    def _id_of(self, state: RunState) -> str:
        """Return the ID of a run. It includes the namespace, because other systems receive the IDs of all."""
        return f"{self._client._sender.access.namespace or ''}{self.name}@{time_text(state.at)}"

    def is_closed(self) -> bool:
        """Whether the job must no longer be called. In a forked child, the parent's schedules are closed."""
        return self._is_closed or os.getpid() != self._pid

    async def _write_done(self, term: Any, known: int, state: RunState, writes: tuple[TxnOperation, ...]) -> None:
        """Like `_write`, but wait through an outage. If the lease runs out during this wait, the run has still ended in
        time, and counts unless another leader has changed the state.
        """
        left_s = 0.0 if term.lost.is_set() else self._lease.remaining()
        expires_at = time.monotonic() + left_s if left_s else math.inf

        async def send() -> None:
            try:
                await self._write(term, known, state, writes)
            except LeaseLost:
                if time.monotonic() < expires_at:
                    raise
                await self._write(term, known, state, writes, is_fenced=False)

        self._finishing.add(send)
        try:
            await retried_through_outage(send, self._client._sender, self, gives_up=self.is_closed)
        finally:
            self._finishing.discard(send)

    async def _write(
        self, term: Any, known: int, state: RunState, writes: tuple[TxnOperation, ...] = (), *, is_fenced: bool = True
    ) -> int:
        """Store the state of the schedule, if this process still leads and the stored state has not changed since the
        revision `known` (0: there is no stored state). Returns the new revision.

        Raises:
            LeaseLost: another process leads.
            RequestError: no server has answered in time.
        """
        put = rpc_pb2.PutRequest(key=self.name.encode(), value=bytes(state))
        txn = TxnBuilder(self._client._sender.engine_provider.namespace)
        txn.when(*([term.fence] if is_fenced else []), KeyReference(self.name).mod_revision == known)
        txn.then(TxnOperation(rpc_pb2.RequestOp(request_put=put)), *writes)
        txn.otherwise(OPERATIONS.get(self.name), OPERATIONS.get(term.key))
        txn._request.usesReserve = state.is_done  # A full store delays the next run, but lets this one end.
        sender = self._client._sender

        async def send() -> TxnResult:
            if txn._counters or txn._expiring:
                return await commit(sender, txn, None)
            return await sender.run(
                lambda _: perform_with_retries(sender.engine_provider, lambda: calls.txn(txn._request), sender.timeout)
            )

        done = await retried_while_busy(send, timeout=sender.timeout, sender=sender)
        if done.succeeded:
            return done.revision
        found, leader = (response.first for response in done.responses if isinstance(response, RangeResult))
        if found is not None and found.value == put.value:
            return found.mod_revision  # An earlier attempt has stored this state, but its response was lost.
        if found is not None and found.mod_revision == known and (leader is not None or not is_fenced):
            raise counter_minimum_error(self)
        raise LeaseLost(f"{self!r} is led by another process: nothing was written")

    async def _run(self) -> None:
        """Lead the schedule until it or the client is closed. After losing the leadership, compete for it again."""
        while not self.is_closed():
            try:
                await (self._lead() if self._can_call() else self._pause(PAUSE_MAX_S))
            except TimeLimitExceeded:
                continue  # The processes that were waiting are now ahead of this one.
            except RequestError as error:
                if self.is_closed():
                    return
                self._was_cut_off |= is_outage(error)
                try:
                    await self._pause(self._pause_s)
                except Cancelled:  # The client is closed.
                    return
                self._report(error)
                self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)

    def _report(self, error: RequestError) -> None:
        """Log a failed request. A refusal is logged once, because only an operator can end it."""
        if not isinstance(error, PermissionDenied):
            log.warning("%r continues after an error: %s", self, error)
        elif not self._is_refused:
            self._is_refused = True
            log.error(
                "%r does not run: its user needs read and write access to %s. Grant it, pass another name=, or connect "
                "with the user's prefix as namespace= (%s)",
                *(self, prefix_text(self.name.encode(), self._client._sender.access), error.message),
            )

    async def _lead(self) -> None:
        lease = self._lease = await settled(self._new_lease())
        reports_until = time.monotonic() + (REPORT_S if self._was_cut_off else 0)
        try:
            if not self.is_closed():
                own = replace(self._registration, lease=int(lease))
                await self._register(own)
                term = self._client.lock(self.name, lease=lease, on_lost=lambda _: None)  # `_run` logs a loss.
                try:
                    await settled(term.acquire())
                except LeaseLost:
                    # The lease expired while this process waited for the leadership. The method `_run` then waits for
                    # the leadership again.
                    self._was_cut_off = True
                    return
                log.info("process %s leads %r, and runs %s %s", own.process, self, own.function, own.times)
                await self._wait_for_report(reports_until)
                await self._take_over(term)
                await self._register(own, term)
                self._pause_s = PAUSE_MIN_S
                while not self.is_closed():
                    await self._next(term)
                    self._is_refused = False
        finally:
            with contextlib.suppress(RequestError):
                while self._finishing and not self.is_closed():
                    await self._pause(PAUSE_MIN_S)
                await settled(lease.revoke())

    async def _register(self, own: registry.Registration, term: Any = None) -> None:
        """Decide the schedule's name, and register this process. With `term`, it replaces any other process."""
        if not self._may_register:
            return
        sender = self._client._sender
        try:
            if not self._is_name_settled:
                self.name = await registry.claim_name(sender, self.name, own, registry.qualname_of(self._job))
                self._is_name_settled = True
            if term is None:
                await registry.register(sender, self.name, own)
            else:
                put = OPERATIONS.put(registry.PREFIX + self.name, bytes(own))
                await sender.send(calls.txn(TxnBuilder().when(term.fence).then(put)._request), None)
        except PermissionDenied:
            await sender.send(calls.get(self.name), None)  # If the schedule itself is refused, report that instead.
            self._may_register = False
            log.warning(
                "%r is not compared with the schedules of other processes: this user may not read and write %s",
                self,
                prefix_text(registry.PREFIX.encode(), sender.access),
            )

    async def _wait_for_report(self, end: float) -> None:
        """After an outage, give the previous leader until the time `end` to record its run as done; see `REPORT_S`."""
        while time.monotonic() < end and not self.is_closed():
            item = await self._client._sender.send(calls.get(self.name), None)
            if item is None or RunState.parse(item.value).is_done:
                break
            await self._pause(PAUSE_MIN_S)
        self._was_cut_off = False

    async def _take_over(self, term: Any) -> None:
        """Store the times of this leader, if the schedule has had others or does not name them."""
        send, times = self._client._sender.send, self._registration.times
        item = await send(calls.get(self.name), None)
        if item is None or (last := RunState.parse(item.value)).times == times:
            return
        record = await send(calls.get(registry.PREFIX + self.name), None) if self._may_register else None
        previous = registry.Registration.parse(record)
        state = last.led_with(times, time.time(), registered=previous.times if previous else "")
        await self._write(term, item.mod_revision, state)

    async def _next(self, term: Any) -> None:
        """Wait for the next run, and execute it."""
        item = await self._client._sender.send(calls.get(self.name), None)
        times = self._registration.times
        if item is None:
            await self._write(term, 0, RunState(int(time.time()), 0, True, 0, times))
            return
        known, last = item.mod_revision, RunState.parse(item.value)
        if last.is_done:
            at = await self._wait_for_period(last.settled_until, term)
            await self._execute(last.followed_by(at, term.fencing_token, times), known, term)
        elif last == self._unconfirmed:
            await self._execute(replace(last, token=term.fencing_token), known, term)
        elif self._repeats and last.attempt < ATTEMPTS_MAX:
            await self._execute(replace(last, attempt=last.attempt + 1, token=term.fencing_token), known, term)
        else:
            log.error("%r gives up the run of %s after attempt %d", self, time_text(last.at), last.attempt)
            await self._write(term, known, replace(last, is_done=True, failing_since=last.failing_since or last.at))

    async def _wait_for_period(self, last: int, term: Any) -> int:
        """Wait until the next period begins, and return the time of its beginning."""
        if last > self._periods.after(int(time.time())):
            log.warning("%r waits until %s: the clock of an earlier leader was ahead", self, time_text(last))
        while (at := next_run(last, time.time(), self._periods, self._missed, 2 * self._ttl)) > time.time():
            await settled(term.lost.wait(min(at - time.time(), POLL_INTERVAL_S)))
            term.require()
        return at

    async def _execute(self, state: RunState, known: int, term: Any) -> None:
        self._is_running = True  # This method and `_end` each set their flag first, so one sees that of the other.
        pause_s = 0.0
        try:
            if self._is_closed:
                return
            self._unconfirmed = state
            revision = await self._write(term, known, state)
            self._unconfirmed = None
            try:
                run = await self._call_accompanied(state, term, revision)
                if not run._is_done and os.getpid() == self._pid:
                    await run._finish(())
            except TimeLimitExceeded:
                log.error(
                    "%r has exceeded its time limit of %g s in attempt %d of the run of %s, so this process resigns",
                    *(self, self._time_limit_s, state.attempt, time_text(state.at)),
                )
                raise
            except Exception:
                term.require()  # Raises LeaseLost if another process repeats the run.
                log.exception("%r has failed in attempt %d of the run of %s", self, state.attempt, time_text(state.at))
                pause_s = RETRY_S * 2 ** (state.attempt - 1)
        finally:
            self._is_running = False
        if pause_s and not self.is_closed():
            await settled(term.lost.wait(pause_s))

    async def _call_accompanied(self, state: RunState, term: Any, revision: int) -> TakenRun:
        """Call the job, while a `RunInProgress` monitors it. An orderly stop, such as Ctrl-C, uses no attempt."""
        refund = self._refund(state, revision) if self._repeats else None
        period_s = self._periods.after(state.at) - state.at
        progress = RunInProgress(self._client._sender, self._id_of(state), period_s, refund)
        await progress.begin()
        is_interrupted = False
        try:
            return await self._call(state, term, revision)
        except BaseException as error:
            is_interrupted = is_orderly(error)
            raise
        finally:
            await progress.end(is_interrupted=is_interrupted and os.getpid() == self._pid)

    def _refund(self, state: RunState, revision: int) -> rpc_pb2.TxnRequest:
        """Create a transaction that undoes the count of the attempt begun at `revision`, if the state is unchanged."""
        put = rpc_pb2.PutRequest(key=self.name.encode(), value=bytes(replace(state, attempt=state.attempt - 1)))
        txn = TxnBuilder().when(KeyReference(self.name).mod_revision == revision)
        return txn.then(TxnOperation(rpc_pb2.RequestOp(request_put=put)))._request

    async def _pause(self, seconds: float) -> None:
        await self._client._sender.run(lambda _: asyncio.sleep(seconds))

    async def _end(self) -> None:
        """Start no new run, and let another process lead the schedule."""
        self._is_closed = True
        lease = None if self._is_running else self._lease
        if lease is not None:
            with contextlib.suppress(RequestError):
                await settled(lease.revoke())

    def __repr__(self) -> str:
        return f"<raftkv schedule {self.name!r}{' (closed)' if self._is_closed else ''}>"


class AsyncSchedule(PeriodicJob, AsyncClosing):
    """A periodic job that runs as a task. Create it with `AsyncClient.every`."""

    def __init__(self, client: LockingClient, period: Period, job: Callable[[AsyncRun], Any], **options: Any) -> None:
        super().__init__(client, period, job, **options)
        self._task = client._sender.engine_provider.current_engine().spawn(self._run())

    async def _write_done(self, term: Any, known: int, state: RunState, writes: tuple[TxnOperation, ...]) -> None:
        """The write continues if the job is cancelled meanwhile, at its time limit or at the end of the lease."""
        writing = asyncio.ensure_future(super()._write_done(term, known, state, writes))
        writing.add_done_callback(mark_error_retrieved)
        await shielded(writing)

    def _new_lease(self) -> AsyncLease:
        sender = self._client._sender
        return AsyncLease(sender.engine_provider, self._ttl, timeout=sender.timeout, revoke_on_close=True)

    async def _call(self, run: RunState, term: Any, revision: int) -> TakenRun:
        taken = AsyncRun(self, term, run, revision)
        limit = asyncio.timeout(self._time_limit_s)
        async with CancelledWhenLost(term._inner.ownership):
            try:
                async with limit:
                    result = await settled(self._call_on_loop(taken))
            except TimeoutError:
                if limit.expired():
                    raise TimeLimitExceeded from None
                raise
            except asyncio.CancelledError as error:
                if is_cancelled():
                    raise
                # Nobody has cancelled this task, so the job has awaited another task that was cancelled. Without this
                # conversion, the exception would end the schedule without a message.
                raise RuntimeError("the job has awaited a cancelled task") from error
        if not taken._is_done:
            check_result(result, may_be_awaitable=True)
        return taken

    def _call_on_loop(self, run: AsyncRun) -> object:
        """Call the job. A plain function blocks the event loop until it returns, so no lease is renewed meanwhile."""
        began = time.monotonic()
        try:
            return self._job(run)
        finally:
            if (blocked_s := time.monotonic() - began) > BLOCKING_SHARE * self._ttl:
                log.warning(
                    "%r has blocked the event loop for %.1f s, and is repeated if this exceeds its ttl of %d s; "
                    "use a coroutine function, and asyncio.to_thread for blocking calls",
                    self,
                    blocked_s,
                    self._ttl,
                )

    async def close(self) -> None:
        """Start no new run, wait for one in progress, and let another process lead. Can be called several times."""
        await self._end()
        if self._task is not asyncio.current_task():
            await asyncio.wait((self._task,))


class Schedule(PeriodicJob, Closing):
    """A periodic job that runs on a thread. Create it with `Client.every`."""

    def __init__(self, client: LockingClient, period: Period, job: Callable[[Run], Any], **options: Any) -> None:
        if inspect.iscoroutinefunction(job):
            raise ConfigError(f"{job!r} is asynchronous, and needs a client from raftkv.aio.connect")
        assert isinstance(client._sender, BlockingSender), f"{client._sender!r} does not block"
        if forks_without_hooks():
            raise ConfigError(f"a schedule {UWSGI_ADVICE}")
        if client._sender.runner.is_closed:
            raise closed_error()
        super().__init__(client, period, job, **options)
        self._runner = client._sender.runner
        self._job_threads = JobThreads(f"raftkv run of {self.name}")
        self._thread = threading.Thread(target=lambda: finished(self._run()), name=f"raftkv {self.name}", daemon=True)
        self._thread.start()

    def _new_lease(self) -> Lease:
        sender = self._client._sender
        assert isinstance(sender, BlockingSender), f"{sender!r} does not block"
        return Lease(sender.runner, self._ttl, timeout=sender.timeout, revoke_on_close=True)

    def _can_call(self) -> bool:
        return self._job_threads.has_room()

    async def _call(self, run: RunState, term: Any, revision: int) -> TakenRun:
        taken = Run(self, term, run, revision)
        if self._time_limit_s is None:
            self._call_on_thread(taken)
        else:
            self._job_threads.call(lambda: self._call_on_thread(taken), self._time_limit_s)
        return taken

    def _call_on_thread(self, taken: Run) -> None:
        try:
            with ending_forked_children():
                result = self._job(taken)
        except (SystemExit, asyncio.CancelledError) as error:  # On a thread, these would end only the schedule.
            raise RuntimeError(f"the job has raised {error!r}") from error
        if not taken._is_done:
            check_result(result, may_be_awaitable=False)

    @with_docstring_of(AsyncSchedule.close)
    def close(self) -> None:
        finished(self._end())
        if self._runner.can_wait and threading.current_thread() not in (self._thread, *self._job_threads.running()):
            self._thread.join()
