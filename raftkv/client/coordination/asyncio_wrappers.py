"""The leases, locks and elections that the asyncio client returns.

Like its blocking twin, each one wraps an internal object, and has only the members that a program may call. The client
refers to the internal object, so a wrapper that the program forgets ends nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from types import TracebackType
from typing import Any, Final, Generic, Self, TypeVar

from raftkv.client.callbacks import for_event_loop
from raftkv.client.calls import Key, Value
from raftkv.client.coordination.contender import AsyncContender
from raftkv.client.coordination.electing import AsyncObservation, Candidate
from raftkv.client.coordination.key_queue import KeyQueue
from raftkv.client.coordination.leasing import LeaseKeeper, not_a_lease
from raftkv.client.coordination.locking import LockContender
from raftkv.client.coordination.loop_tasks import EngineProvider
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import forwarded_property, with_docstring_of
from raftkv.client.transaction import Condition
from raftkv.client.values import KeyValue
from raftkv.durations import Duration

Inner = TypeVar("Inner", bound=AsyncContender)


class AsyncLease:
    """A lease. Create it with `AsyncClient.lease`.

        lease = await kv.lease(10)
        async with kv.lease(10) as lease: ...

    Attributes:
        lost: an event that is set when the lease was revoked or was not renewed in time.
    """

    def __init__(
        self,
        engine_provider: EngineProvider,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[AsyncLease], object] | None = None,
        renew: bool = True,
        revoke_on_close: bool = False,
    ) -> None:
        told = _called_with(on_lost, self)
        self._inner = LeaseKeeper(
            engine_provider, ttl, timeout=timeout, on_lost=told, renew=renew, revoke_on_close=revoke_on_close
        )
        self.lost = self._inner.lost

    id: Final[int] = forwarded_property(LeaseKeeper.id)
    ttl: Final[int] = forwarded_property(LeaseKeeper.ttl)

    @with_docstring_of(LeaseKeeper.remaining)
    def remaining(self) -> float:
        return self._inner.remaining()

    @with_docstring_of(LeaseKeeper.require)
    def require(self) -> None:
        self._inner.require()

    @with_docstring_of(LeaseKeeper.keys)
    async def keys(self, *, timeout: Duration | None = None) -> tuple[bytes, ...]:
        return await self._inner.keys(timeout=timeout)

    @with_docstring_of(LeaseKeeper.revoke)
    async def revoke(self, *, timeout: Duration | None = None) -> None:
        await self._inner.revoke(timeout=timeout)

    @with_docstring_of(LeaseKeeper.__index__)
    def __index__(self) -> int:
        return self._inner.__index__()

    async def __aenter__(self) -> Self:
        await self._inner.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._inner.__aexit__(kind, error, trace)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return repr(self._inner)


class ContenderWrapper(Generic[Inner]):
    """A lock or an election. Tasks that share one lock or election object exclude each other.

    Attributes:
        name: name of the lock or election.
        lost: an event that is set when the lock or the leadership is lost, because the lease or the key does not exist
            any more.
    """

    def __init__(self, inner: Inner) -> None:
        self._inner = inner
        self.name = inner.name
        self.lost = inner.lost

    key: Final[bytes] = forwarded_property(AsyncContender.key)
    fencing_token: Final[int] = forwarded_property(AsyncContender.fencing_token)
    fence: Final[Condition] = forwarded_property(AsyncContender.fence)

    @with_docstring_of(AsyncContender.require)
    def require(self) -> None:
        self._inner.require()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._inner.__aexit__(kind, error, trace)

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return repr(self._inner)


class AsyncLock(ContenderWrapper[LockContender]):
    """A lock. Create it with `AsyncClient.lock`."""

    def __init__(
        self,
        engine_provider: EngineProvider,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        wait: Duration | None,
        lease: AsyncLease | None = None,
        on_lost: Callable[[AsyncLock], object] | None = None,
        queue: KeyQueue | None = None,
    ) -> None:
        if lease is not None and not isinstance(lease, AsyncLease):
            raise not_a_lease(lease)
        lent = None if lease is None else lease._inner
        told = _called_with(on_lost, self)
        super().__init__(
            LockContender(engine_provider, name, ttl, timeout=timeout, wait=wait, lease=lent, on_lost=told, queue=queue)
        )

    is_held: Final[bool] = forwarded_property(LockContender.is_held)

    @with_docstring_of(LockContender.acquire)
    async def acquire(self, blocking: bool | None = None, timeout: Duration | None = None) -> bool:
        return await self._inner.acquire(blocking, timeout)

    @with_docstring_of(LockContender.release)
    async def release(self, *, timeout: Duration | None = None) -> None:
        await self._inner.release(timeout=timeout)

    async def __aenter__(self) -> Self:
        await self._inner.__aenter__()
        return self


class AsyncElection(ContenderWrapper[Candidate]):
    """An election. Create it with `AsyncClient.election`."""

    def __init__(
        self,
        engine_provider: EngineProvider,
        name: Key,
        ttl: Duration,
        *,
        timeout: float,
        on_lost: Callable[[AsyncElection], object] | None = None,
    ) -> None:
        super().__init__(Candidate(engine_provider, name, ttl, timeout=timeout, on_lost=_called_with(on_lost, self)))

    is_leader: Final[bool] = forwarded_property(Candidate.is_leader)

    @with_docstring_of(Candidate.campaign)
    async def campaign(self, value: Value, *, timeout: Duration | None = None) -> None:
        await self._inner.campaign(value, timeout=timeout)

    @with_docstring_of(Candidate.proclaim)
    async def proclaim(self, value: Value, *, timeout: Duration | None = None) -> None:
        await self._inner.proclaim(value, timeout=timeout)

    @with_docstring_of(Candidate.resign)
    async def resign(self, *, timeout: Duration | None = None) -> None:
        await self._inner.resign(timeout=timeout)

    @with_docstring_of(Candidate.leader)
    async def leader(self, *, timeout: Duration | None = None) -> KeyValue | None:
        return await self._inner.leader(timeout=timeout)

    @with_docstring_of(Candidate.observe)
    def observe(self) -> AsyncObservation:
        return self._inner.observe()

    async def __aenter__(self) -> Self:
        await self._inner.__aenter__()
        return self


def _called_with(callback: Callable[[Any], object] | None, wrapper: object) -> Callable[[object], None] | None:
    """Wrap a callback so that it gets the program's object instead of the internal one."""
    if callback is None:
        return None
    call = for_event_loop(callback)
    return lambda _: call(wrapper)
