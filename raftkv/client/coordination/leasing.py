"""Leases on the client's event loop. A task renews a lease until it is revoked or lost.

The client chooses the ID of a lease. If the response to a grant is lost, it can therefore repeat the request without
creating a second lease.

A lease is a `LoopTask` of its client; `loop_tasks.py` defines that, and the `EngineProvider`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import secrets
import weakref
from collections.abc import Awaitable, Callable, Generator
from types import TracebackType
from typing import Any, Final, Self, TypeVar

from raftkv.client.callbacks import for_event_loop
from raftkv.client.cancelling import mark_error_retrieved
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.lease_validity import RENEWALS_PER_TTL, LeaseValidity, LossEvent, now
from raftkv.client.coordination.local_mutex import LocalMutex
from raftkv.client.coordination.loop_tasks import (
    ATTEMPT_MAX_S,
    PAUSE_S,
    EngineProvider,
    attempt_s,
    end_block,
    log,
    perform_with_retries,
    run_to_completion,
)
from raftkv.client.coordination.unanswered import UnansweredWrites
from raftkv.client.limits import checked_timeout, checked_wait_limit
from raftkv.client.operation import Operation
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.transport.engine import Engine, closed_error
from raftkv.durations import DURATION_FORMS, Duration, in_seconds
from raftkv.errors import (
    LEASE_EXISTS,
    Cancelled,
    ConfigError,
    DeadlineExceeded,
    FailedPrecondition,
    NotFound,
    Outcome,
    RequestError,
    Unavailable,
)
from raftkv.system.shield import shielded

REPORTED_GONE: Final = "the server reports that it expired or was revoked"
T = TypeVar("T")

RELEASE_S: Final = 5.0
"""Longest wait at the end of a `with` block, whatever the timeout. The release then continues in the background."""
LATE_S: Final = 60.0
"""Time beyond the TTL for which a revocation is repeated if a late request could still grant the lease."""
_ID_BITS: Final = 63
_NOT_GRANTED: Final = "the lease was not granted yet: enter it, or await it"


class AsyncLost(LossEvent):
    """Like an `asyncio.Event`, which the client sets when a lease, a lock or an election is lost."""

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the lease, lock or election has ended. Returns False if it is valid after `timeout` seconds."""
        seconds = checked_wait_limit(timeout)
        validity = self._validity()
        gone = asyncio.Event()
        validity.listen(gone.set)
        try:
            if not validity.is_over:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await gone.wait()
        finally:
            validity.ignore(gone.set)
        return validity.is_over


class LeaseKeeper:
    """Requests, renews and revokes a lease on the client's event loop. `Lease` and `AsyncLease` wrap it.

    Attributes:
        lost: an event that is set when the lease was revoked or was not renewed in time.
    """

    def __init__(
        self,
        engine_provider: EngineProvider,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[LeaseKeeper], object] | None = None,
        renew: bool = True,
        revoke_on_close: bool = False,
        renewals_per_ttl: int = RENEWALS_PER_TTL,
    ) -> None:
        """Args:
        engine_provider: object that sends the requests of the client.
        ttl: requested lifetime in seconds.
        timeout: seconds for each call.
        on_lost: function that is called when the lease is lost.
        renew: if False, the lease expires after its TTL.
        revoke_on_close: if True, the lease is revoked when the client is closed. Locks and elections choose True for a
            lease that nothing else uses.
        renewals_per_ttl: with more renewals, more of the TTL is left when an outage begins.
        """
        self._engine_provider = engine_provider
        self._revoke_on_close = revoke_on_close
        self._is_client_closed = False
        self._is_elsewhere = False
        """Whether this is a child process after a fork, and the lease belongs to the parent process."""
        self._is_to_be_revoked = False
        self._presumed_at: float | None = None
        self._renews = renew
        self._renewals_per_ttl = renewals_per_ttl
        self._ttl = checked_ttl(ttl)
        self._timeout = timeout
        self._on_lost = None if on_lost is None else for_event_loop(on_lost)
        self._given: LeaseValidity | None = None
        """None until the lease is granted or presumed."""
        self._starting: dict[int, asyncio.Lock] = {}
        """Held during the request for the lease, so that all callers of `start` in a process get the same lease."""
        self._keeper: asyncio.Task[None] | asyncio.TimerHandle | None = None
        """The task that renews the lease, or the timer that starts it."""
        self._mutexes: weakref.WeakValueDictionary[bytes, LocalMutex] | None = None
        self.unanswered = UnansweredWrites(engine_provider)
        """Writes without a response that might still attach a key. `settle` waits until they no longer can."""
        self.only_user: weakref.ref[Any] | None = None
        """If this is set, the renewals end when that object is garbage-collected."""
        self.lost = AsyncLost(lambda: self.validity)

    @property
    def validity(self) -> LeaseValidity:
        """The object that calculates whether the lease is still valid, and for how long.

        Raises:
            RuntimeError: the lease was not granted yet.
        """
        if self._given is None:
            raise RuntimeError(_NOT_GRANTED)
        return self._given

    @property
    def is_granted(self) -> bool:
        """Whether the cluster has granted the lease. It might have ended since."""
        return self._given is not None

    @property
    def is_presumed(self) -> bool:
        """Whether the lease has an ID, but its grant is not confirmed yet; see `presume`."""
        return self._presumed_at is not None

    @property
    def id(self) -> int:
        """The lease's ID. Most tools show lease IDs in hexadecimal."""
        return self.validity.lease_id

    @property
    def ttl(self) -> int:
        """The TTL in seconds that the servers have granted, which might be longer than the requested TTL."""
        return self.validity.granted_ttl

    def mutex_for(self, prefix: bytes) -> LocalMutex:
        """Return the `LocalMutex` of the locks with this lease and prefix. They share one key, so they take turns."""
        if self._mutexes is None:
            self._mutexes = weakref.WeakValueDictionary()
        mutex = self._mutexes.get(prefix)
        if mutex is None:
            mutex = self._mutexes[prefix] = LocalMutex()
        return mutex

    def remaining(self) -> float:
        """Return the seconds for which the lease is certainly valid if no further renewal succeeds. Sends no request."""
        return self.validity.remaining()

    def require(self) -> None:
        """Raise an error unless the lease is still valid by this host's clock.

        Raises:
            LeaseLost: the lease is not valid any more.
        """
        self.validity.require()

    def __index__(self) -> int:
        """Allow `put(..., lease=lease)`.

        Raises:
            LeaseLost: the lease is lost.
        """
        self.validity.require()
        return self.validity.lease_id

    async def start(self, timeout: Duration | None = None) -> None:
        """Request the lease, and renew it from then on. Can be called several times, even concurrently."""
        async with self._starting.setdefault(os.getpid(), asyncio.Lock()):
            if self._given is None:
                await self._start(self._timeout if timeout is None else checked_timeout(timeout))

    async def _start(self, timeout: float) -> None:
        lease_id = new_lease_id()
        sent_at = now()
        granting = asyncio.ensure_future(grant(self._engine_provider, lease_id, self._ttl, timeout))
        granting.add_done_callback(mark_error_retrieved)
        try:
            ttl = await shielded(granting)
        except asyncio.CancelledError:
            with contextlib.suppress(Cancelled):  # The client is closed, so the lease expires by itself.
                self._engine_provider.current_engine().spawn(self._undo(granting, lease_id))
            raise
        self._given = LeaseValidity(lease_id, ttl, sent_at=sent_at)
        self._engine_provider.add(self)

    def presume(self) -> None:
        """Choose the ID of a lease that the caller requests together with a key. The caller must add the lease to the
        client's tasks, so that it can be revoked: the key might exist even if the request fails.
        """
        self._presumed_at = now()
        self._given = LeaseValidity(new_lease_id(), self._ttl, sent_at=self._presumed_at)

    def confirm(self, ttl: int) -> bool:
        """Record the grant of a presumed lease, unless it was given up. Returns whether `start_on` can now start renewals."""
        if self._presumed_at is None or self._is_to_be_revoked or self._is_client_closed:
            return False
        self._given, self._presumed_at = LeaseValidity(self.id, ttl, sent_at=self._presumed_at), None
        return True

    async def _undo(self, granting: asyncio.Future[int], lease_id: int) -> None:
        """Revoke a lease whose caller was cancelled while it was being granted."""
        with contextlib.suppress(RequestError):
            await granting
            await perform_with_retries(self._engine_provider, lambda: lease_calls.revoke(lease_id), self._timeout)

    async def keys(self, *, timeout: Duration | None = None) -> tuple[bytes, ...]:
        """Return the keys attached to the lease."""
        seconds = self._timeout if timeout is None else checked_timeout(timeout)
        return await self._engine_provider.current_engine().perform(lease_calls.keys(self.id), seconds)

    async def revoke(self, *, timeout: Duration | None = None) -> None:
        """End the lease, and delete its keys. Can be called several times, and does nothing in a forked child.

        Raises:
            RequestError: no server has answered in time. The lease is no longer renewed, and the client keeps trying to
                revoke it in the background until it expires.
        """
        seconds = self._timeout if timeout is None else checked_timeout(timeout)
        if self._given is None or self._is_elsewhere:
            return
        self.stop_renewing("it was revoked")
        await run_to_completion(self._engine_provider, lambda: self._revoke(seconds))

    async def release(self) -> None:
        """Revoke the lease at the end of its `with` block, without an error if no server answers in time."""
        with contextlib.suppress(Unavailable, DeadlineExceeded, Cancelled):
            await self.revoke(timeout=min(RELEASE_S, self._timeout))

    async def revoke_after_outage(self) -> None:
        """Revoke the lease, and wait for a server without a time limit."""
        self.stop_renewing("it was revoked")
        while True:
            with contextlib.suppress(Unavailable, DeadlineExceeded):
                return await self._send_revocation(LATE_S)

    def stop_renewing(self, why: str) -> None:
        """Stop the renewals of a lease before it is revoked. Call this method on the client's event loop."""
        self.validity.end(why, is_lost=False)
        self._is_to_be_revoked = True
        if self._keeper is not None:
            self._keeper.cancel()

    def let_expire(self) -> None:
        """Stop renewing, so that the lease expires. Can be called on any thread, also during garbage collection."""
        self._renews = False

    def revoke_soon(self, why: str) -> None:
        """Revoke the lease in the background. Call this method on the client's event loop."""
        self.stop_renewing(why)
        with contextlib.suppress(Cancelled):  # The client is closed.
            self.start_on(self._engine_provider.current_engine())

    async def run_while_valid(self, work: Awaitable[T]) -> T:
        """Run a coroutine, and cancel it if the lease is lost before the coroutine ends.

        Raises:
            LeaseLost: the lease was lost.
            Cancelled: the client is closed.
        """
        working = asyncio.ensure_future(work)
        losing = asyncio.ensure_future(self.lost.wait())
        try:
            await asyncio.wait((working, losing), return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                if self._is_client_closed:
                    raise closed_error()
                self.require()
            return await working
        finally:
            working.cancel()
            losing.cancel()
            await asyncio.gather(working, losing, return_exceptions=True)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await end_block(self._engine_provider, self.release)

    def __await__(self) -> Generator[Any, None, Self]:
        yield from self.start().__await__()
        return self

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        if self._given is None:
            return f"<raftkv lease of {self._ttl} s, not granted yet>"
        return f"<raftkv lease {self.id:016x}{' (gone)' if self._given.is_over else ''}>"

    # The client's loop ------------------------------------------------------------------------------------------------

    def start_on(self, engine: Engine) -> None:
        """Start renewing the lease on `engine`. If its revocation is still pending, revoke it instead."""
        if self._is_to_be_revoked:
            engine.spawn(self._revoke_quietly())
        elif not self.is_presumed:  # Most locks end before their first renewal, and need no task.
            engine.expect_renewals(self.validity)
            due_s = self.validity.renew_in(self._renewals_per_ttl)
            self._keeper = asyncio.get_running_loop().call_later(due_s, self._begin_keeping, engine)

    def _begin_keeping(self, engine: Engine) -> None:
        if not engine.is_closed:
            self._keeper = engine.spawn(self._keep(engine))

    def on_client_close(self) -> Operation[None] | None:
        """End the lease because the client is closed. Returns a request that revokes it; None to let it expire."""
        self._is_client_closed = True
        self.validity.end("the client is closed", is_lost=False)
        return lease_calls.revoke(self.id) if self._revoke_on_close or self._is_to_be_revoked else None

    def after_fork_in_child(self) -> None:
        """In a child process after a fork, stop using the lease, because it belongs to the parent process."""
        self._is_elsewhere, self._presumed_at = True, None
        self.validity.abandon("it belongs to the process that this one was forked from")

    async def _keep(self, engine: Engine) -> None:
        validity = self.validity
        try:
            while not validity.is_over:
                await asyncio.sleep(validity.renew_in(self._renewals_per_ttl) if self._renews else validity.remaining())
                if (user := self.only_user) is not None and user() is None:
                    self.let_expire()
                if self._renews:
                    await self._renew(engine, validity)
        finally:
            self._keeper = None  # If this reference remained, a finished task would keep its old `Engine` in memory.
        validity.end("", is_lost=True)  # Calls the listeners.
        self._engine_provider.discard(self)
        if validity.is_lost and self._on_lost is not None:
            self._on_lost(self)
        elif validity.is_lost and self._renews and not self._revoke_on_close:
            log.warning("lease %016x is lost, and its keys with it: %s", self.id, validity.why_over)

    async def _renew(self, engine: Engine, validity: LeaseValidity) -> None:
        """Send renewals until one has a result. Earlier ones stay in flight, because a busy server answers them first."""
        attempts: list[asyncio.Task[bool]] = []
        try:
            while self._renews and not (validity.is_over or any(attempt.done() for attempt in attempts)):
                attempts.append(asyncio.create_task(self._renew_once(engine, validity)))
                wait_s = attempt_s(validity.remaining())
                await asyncio.wait(attempts, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            ended = [attempt for attempt in attempts if not attempt.cancel()]
        if not all(attempt.result() for attempt in ended):
            validity.end(REPORTED_GONE, is_lost=True)

    async def _renew_once(self, engine: Engine, validity: LeaseValidity) -> bool:
        """Returns False if the server reports that the lease is gone."""
        remaining_s = validity.remaining()
        if not remaining_s:
            return True
        sent_at = now()
        try:
            renewal = await engine.perform(
                lease_calls.keep_alive(validity.lease_id), min(remaining_s, 2 * ATTEMPT_MAX_S)
            )
        except NotFound:
            return False
        except RequestError:  # The caller tries again until the lease has expired.
            await asyncio.sleep(min(PAUSE_S, validity.remaining()))
            return True
        if renewal.TTL > 0:
            validity.renewed(renewal.TTL, sent_at=sent_at)
            engine.expect_renewals(validity)  # The connection or the login might be a new one.
        return renewal.TTL > 0

    async def _revoke(self, timeout: float) -> None:
        """Revoke the lease. If no server answers, keep trying in the background for `_revocable_s`."""
        try:
            await self._send_revocation(timeout)
        except (Unavailable, DeadlineExceeded):
            if self._revocable_s() > 0:
                self._engine_provider.current_engine().spawn(self._revoke_quietly())
            else:
                self._engine_provider.discard(self)
            raise

    async def _send_revocation(self, timeout: float) -> None:
        with contextlib.suppress(NotFound):
            left_s = await self.unanswered.settle(timeout)
            await perform_with_retries(self._engine_provider, lambda: lease_calls.revoke(self.id), left_s)
        self._engine_provider.discard(self)

    def _revocable_s(self) -> float:
        """Return for how much longer a failed revocation is repeated."""
        if self._revoke_on_close and not self.is_presumed:
            # This never runs out. Leases do not age while the store is down, so the key would block its queue later.
            return LATE_S
        return self.validity.expires_in() + (LATE_S if self.unanswered else 0)

    async def _revoke_quietly(self) -> None:
        with contextlib.suppress(RequestError):
            await self._revoke(max(PAUSE_S, self._revocable_s()))


def new_lease_id() -> int:
    """Return a random ID for a new lease."""
    return secrets.randbits(_ID_BITS) or 1


async def grant(
    engine_provider: EngineProvider, lease_id: int, ttl: int, timeout: float, *, counts_stops: bool = False
) -> int:
    """Request a lease, with as many attempts as necessary. Returns the granted TTL in seconds.

    Raises:
        RequestError: the request was rejected, or no server answered in time.
    """
    try:
        return await perform_with_retries(
            engine_provider, lambda: lease_calls.grant(lease_id, ttl, counts_stops=counts_stops), timeout
        )
    except FailedPrecondition as error:
        if error.message != LEASE_EXISTS:
            raise
        # An earlier attempt of this call has created the lease, but its response was lost.
        return await perform_with_retries(engine_provider, lambda: lease_calls.granted_ttl(lease_id), timeout)


def checked_ttl(ttl: Duration) -> int:
    """Return the seconds of a TTL, rounded up, or raise ConfigError unless they are greater than 0."""
    lacks_unit = isinstance(ttl, str) and ttl.replace(".", "", 1).isdecimal()  # As from an environment variable.
    seconds = in_seconds(f"{ttl}s" if lacks_unit else ttl)
    if isinstance(ttl, bool) or not 0 < seconds < 2**63:
        raise ConfigError(f"ttl is {ttl!r}; it must be {DURATION_FORMS}, greater than 0")
    return math.ceil(seconds)


def not_a_lease(value: object) -> ConfigError:
    """Return the error for the argument `lease` of a lock. An ID does not tell the lock when its lease ends."""
    return ConfigError(f"lease is {value!r}; a lock needs the object that this client's lease() returns, not an ID")


def checked_wait(timeout: Duration | None) -> float | None:
    """Return the seconds of a wait, or raise ConfigError. 0 means not to wait, and None no limit."""
    if timeout is None:
        return None
    seconds = in_seconds(timeout)
    if not 0 <= seconds <= 1e9:
        raise ConfigError(f"timeout is {timeout!r}; it must be {DURATION_FORMS}, at least 0, or None for no limit")
    return seconds


def not_in_time(what: str, timeout: Duration | None) -> DeadlineExceeded:
    """Return the error for a wait that has reached the caller's time limit."""
    return DeadlineExceeded(f"{what} within {in_seconds(timeout):g} s", outcome=Outcome.NOT_APPLIED)
