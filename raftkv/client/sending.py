"""Sends the requests of a client. Until the response arrives, `AsyncSender` suspends the calling task, and
`BlockingSender` blocks the calling thread.

    await kv.put(…) ─► AsyncClient.put ─────────────► AsyncSender ────► Engine on the caller's event loop
    kv.put(…) ───────► blocking(AsyncClient.put) ───► BlockingSender ─► Runner ─► Engine on a thread of the client

Both clients use the same coroutines. With a `BlockingSender`, the coroutine of a method never suspends, because each
`await` blocks the thread until there is a result. The function `blocking` can therefore run the whole coroutine in the
calling thread, without an event loop.

The `Engine` queues, batches and repeats requests (`transport/engine.py`). The `Runner` owns the thread on which it runs
for a blocking client (`threads/runner.py`).
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final, Generic, Protocol, SupportsIndex, TypeVar
from weakref import WeakValueDictionary

from raftkv.client import calls
from raftkv.client.backoff import Backoff
from raftkv.client.cancelling import mark_error_retrieved as mark_error_retrieved
from raftkv.client.coordination.local_mutex import Caller, Contention, this_task
from raftkv.client.coordination.loop_tasks import AsyncEngineProvider, EngineProvider, wait_despite_cancellation
from raftkv.client.counters import Change, CounterGroup, Counters, adding, increment_of
from raftkv.client.limits import Limits, checked_timeout, timeout_until
from raftkv.client.operation import Operation
from raftkv.client.scheduling.seen_jobs import SeenJobs
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.access import Access
from raftkv.client.transport.engine import Engine, closed_error
from raftkv.client.ttl_leases import ExpiryLeases, checked_lifetime
from raftkv.client.values import KeyValue
from raftkv.durations import Duration
from raftkv.errors import Cancelled, NotFound, Outcome, RequestError
from raftkv.pb import rpc_pb2

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)


class Sent(Protocol[R_co]):
    """A request whose result can be awaited later. Await this object to get the result of the request."""

    def __await__(self) -> Generator[Any, None, R_co]: ...
    def cancel(self) -> object: ...


class SendingClient(Protocol):
    """A client, as seen by the objects that send requests through it. They refer to the client and not to its sender,
    so that a blocking client is not garbage-collected while they exist.
    """

    @property
    def _sender(self) -> Sender: ...


class Requester(Protocol):
    """Sends single requests: a `Sender`, or a node that executes them itself for its metrics and its web page."""

    def send(self, operation: Operation[T], timeout: float | None) -> Coroutine[Any, Any, T]: ...


class Sender:
    """The base class of `AsyncSender` and `BlockingSender`.

    Attributes:
        timeout: seconds for calls without a timeout of their own.
        engine_provider: runs background tasks on the client's event loop.
        expiry: creates the leases of keys with a TTL.
        evictable: the same for keys that a full store may evict (`raftkv.pb.evictable`).
        counters: combines concurrent changes of the same key.
        schedules: periodic jobs of this client, by name.
        dispatchers: the objects that take jobs for this client, by the name of their queue.
        seen_jobs: the last jobs that it has added or waited for.
        contention: keys on which transactions have recently conflicted.
    """

    engine_provider: EngineProvider

    def __init__(
        self, access: Access, timeout: Duration, limits: Limits | None, engine_provider: AsyncEngineProvider | Runner
    ) -> None:
        self.access = access
        self.timeout = checked_timeout(timeout)
        self.limits = limits or Limits()
        self.expiry: Final = ExpiryLeases(engine_provider)
        self.evictable: Final = ExpiryLeases(engine_provider, is_evictable=True)
        self.backoff: Final = Backoff()
        self.counters: Final = Counters(self.expiry, self.backoff)
        self.schedules: Final = WeakValueDictionary[str, object]()
        self.dispatchers: Final = engine_provider.dispatchers
        self.seen_jobs: Final = SeenJobs()
        self.contention: Final = Contention()

    @property
    def arguments(self) -> tuple[Any, ...]:
        """The arguments with which another client of the same cluster can be created."""
        return self.access, self.timeout, self.limits

    def seconds(self, timeout: Duration | None) -> float:
        """Return the time limit of a call in seconds. If `timeout` is None, return the client's default timeout."""
        return self.timeout if timeout is None else checked_timeout(timeout)

    def send(self, operation: Operation[T], timeout: Duration | None) -> Coroutine[Any, Any, T]:
        """Return a coroutine that sends a request, and returns its result."""
        raise NotImplementedError

    async def send_to(self, operation: Operation[T], endpoint: str | None, timeout: Duration | None) -> T:
        """Send a request to `endpoint`, or to the client's current endpoint if it is None."""
        if endpoint is None:
            return await self.send(operation, timeout)
        seconds, address = self.seconds(timeout), self.access.address_of(endpoint)
        return await self.run(lambda engine: engine.ask(operation, address, seconds), seconds)

    def write(
        self,
        make: Callable[[SupportsIndex], Operation[T]],
        lease: SupportsIndex,
        ttl: Duration | None,
        timeout: Duration | None,
    ) -> Coroutine[Any, Any, T]:
        """Write a key with a lease or a TTL. `make` creates the request from the ID of the lease."""
        lifetime = checked_lifetime(ttl, lease)
        if lifetime is None:
            return self.send(make(lease), timeout)
        return self._write_expiring(make, lifetime, time.monotonic() + self.seconds(timeout))

    async def _write_expiring(self, make: Callable[[int], Operation[T]], ttl: int, end: float) -> T:
        while True:
            lease = await self.shared_lease(ttl, end)
            try:
                return await self.send(make(lease), timeout_until(end))
            except NotFound as error:
                if not self.expiry.may_repeat(error, end):
                    raise

    async def shared_lease(self, ttl: int, end: float) -> int:
        """Return the lease for one key with a TTL, before the monotonic time `end`."""
        try:
            return self.expiry.take_cached(ttl) or await self.run(
                lambda _: self.expiry.take(ttl, timeout=timeout_until(end)), timeout_until(end)
            )
        except RequestError as error:
            error.outcome = Outcome.NOT_APPLIED  # A lease might have been granted, but the key was not sent.
            raise

    async def increment(
        self,
        key: calls.Key,
        by: int,
        least: int | None,
        lease: SupportsIndex,
        ttl: Duration | None,
        timeout: Duration | None,
    ) -> int | None:
        """Add a number to a counter; see `AsyncClient.increment`."""
        data, number, lease_id = calls.to_bytes(key), calls.checked_int("by", by), calls.checked_int("lease", lease)
        lifetime, end = checked_lifetime(ttl, lease), time.monotonic() + self.seconds(timeout)
        floor = None if least is None else calls.checked_int("least", least)
        if self.can_add(number, floor or 0):
            make = partial(increment_of, key=data, by=number, least=floor, lease=lease_id)
            # Most increments find their key, and need no lease for its TTL.
            done = await self.send(make(creates=lifetime is None), timeout)
            if lifetime is not None and done.result == done.MISSING:
                done = await self._write_expiring(lambda new: make(creates=True, lease_if_new=new), lifetime, end)
            if done.result != done.OTHER_VALUE:
                return int(done.value) if done.result == done.ADDED else None
        item = await self.change(data, adding(number, floor, lease_id, lifetime), timeout_until(end), lease=lease_id)
        return None if item is None else int(item.value)

    def can_add(self, *numbers: int) -> bool:
        """Return whether raftkv's increment command can be used with these numbers as its amount and bounds."""
        return self.has_compound_commands() and max(map(abs, numbers)) < 2**63

    async def change(
        self, key: bytes, change: Change, timeout: Duration | None, *, lease: int = 0, reads_first: bool = False
    ) -> KeyValue | None:
        """Change a key with compare-and-swap; see `Counters.change`."""
        end = time.monotonic() + self.seconds(timeout)
        return await self.run(
            lambda engine: self.counters.change(
                CounterGroup(engine, key, lease, reads_first), change, timeout_until(end)
            ),
            timeout_until(end),
        )

    def has_compound_commands(self) -> bool:
        """Return whether the server is known to accept raftkv's own commands for increments and locks."""
        raise NotImplementedError

    def caller(self) -> Caller:
        """Return the task or thread that is calling the client."""
        raise NotImplementedError

    def begin(self, operation: Operation[T], seconds: float) -> Sent[T]:
        """Send a request without waiting for its result."""
        raise NotImplementedError

    async def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]], timeout: Duration | None = None) -> T:
        """Run the coroutine that `work` creates on the client's event loop. For `timeout`, see `Runner.run`."""
        raise NotImplementedError


class AsyncSender(Sender):
    """Sends requests on the event loop of the caller."""

    def __init__(self, access: Access, timeout: Duration, limits: Limits | None) -> None:
        self._engine: Engine | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closed = False
        self._closing: asyncio.Future[None] | None = None
        self.engine_provider: AsyncEngineProvider = AsyncEngineProvider(self.engine, access.stored_key(b""))
        super().__init__(access, timeout, limits, self.engine_provider)

    def send(self, operation: Operation[T], timeout: Duration | None) -> Coroutine[Any, Any, T]:
        return self.engine().perform(operation, self.seconds(timeout))

    def caller(self) -> Caller:
        return this_task()

    def has_compound_commands(self) -> bool:
        return self.engine().has_compound_commands

    def begin(self, operation: Operation[T], seconds: float) -> Sent[T]:
        task = asyncio.create_task(self.engine().perform(operation, seconds))
        task.add_done_callback(mark_error_retrieved)
        return task

    async def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]], timeout: Duration | None = None) -> T:
        return await work(self.engine())

    def engine(self) -> Engine:
        """Return the `Engine` that sends requests on the running event loop.

        Raises:
            RuntimeError: the client is in use on another event loop.
            Cancelled: the client is closed.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            if self._loop is not None and not self._loop.is_closed():
                raise RuntimeError(f"{self!r} belongs to another event loop; make a client for each loop")
            self._loop, self._engine = loop, None
        if self._engine is None:
            if self._is_closed:
                raise closed_error()
            check_threads()  # gevent or eventlet might have replaced Python's threads by now.
            self._engine = Engine(self.access, self.limits)
            self.engine_provider.go_on(self._engine)
        return self._engine

    def revision_now(self, key: bytes, timeout: float) -> asyncio.Future[rpc_pb2.RangeResponse] | None:
        """Request the store's revision; all later requests wait for the response. Returns None if the client cannot
        send now, for example because no event loop is running yet.
        """
        try:
            engine = self.engine()
        except (RuntimeError, Cancelled):  # If the problem remains, the next call of the client raises this error.
            return None
        return engine.ask_first(calls.revision(key), timeout)

    @property
    def is_unclosed(self) -> bool:
        """Whether there are open connections."""
        return self._engine is not None and not self._is_closed

    async def close(self) -> None:
        """Return the jobs that have not begun, and close the connections."""
        try:
            if self.dispatchers and self.is_unclosed and self._loop is asyncio.get_running_loop():
                await wait_despite_cancellation(asyncio.ensure_future(self.dispatchers.close()))
        finally:
            await self._close_engine()

    async def _close_engine(self) -> None:
        self._is_closed = True
        last = self.engine_provider.close()
        engine, loop = self._engine, self._loop
        if engine is None or loop is None:
            return
        if loop is asyncio.get_running_loop():
            self._closing = self._closing or asyncio.ensure_future(engine.close(last))
            await wait_despite_cancellation(self._closing)
        elif loop.is_running():  # The event loop runs on another thread.
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(engine.close(last), loop))
        else:
            # The event loop has ended, and the engine's tasks have ended with it. When Python frees the `Engine`
            # object, its connections are closed.
            self._engine = None

    def __repr__(self) -> str:
        return f"<raftkv async client of {self.access}{' (closed)' if self._is_closed else ''}>"


class BlockingSender(Sender):
    """Sends requests through a thread with an event loop, and blocks the calling thread until there is a result."""

    def __init__(self, access: Access, timeout: Duration, limits: Limits | None) -> None:
        self.runner: Final = Runner(access, limits or Limits())
        self.engine_provider = self.runner
        super().__init__(access, timeout, limits, self.runner)

    async def send(self, operation: Operation[T], timeout: Duration | None) -> T:
        return self.runner.perform(operation, self.seconds(timeout))

    def caller(self) -> Caller:
        return threading.current_thread()

    def has_compound_commands(self) -> bool:
        return self.runner.has_compound_commands

    def begin(self, operation: Operation[T], seconds: float) -> Sent[T]:
        return _BlockingResult(self.runner.begin(operation, seconds))

    async def run(self, work: Callable[[Engine], Coroutine[Any, Any, T]], timeout: Duration | None = None) -> T:
        return self.runner.run(work, timeout)


class _BlockingResult(Generic[T]):
    """An awaitable result that blocks the whole thread, and never suspends the coroutine."""

    def __init__(self, wait: Callable[[], T]) -> None:
        self._wait = wait

    def __await__(self) -> Generator[Any, None, T]:
        yield from ()
        return self._wait()

    def cancel(self) -> None:
        """Do nothing, because a blocking request ends at its deadline anyway."""
