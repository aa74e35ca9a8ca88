"""The blocking client. Most methods run the coroutines of `AsyncClient`, and have their docstrings.

`threads/forwarding.py` has the wrappers: `blocking` and `finished` run a coroutine on the calling thread, and
`converted` wraps the result of a plain method. The `Runner` owns the client's event loop and its thread.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar, overload
from zoneinfo import ZoneInfo

from raftkv.client import calls
from raftkv.client.asynchronous import AsyncClient, AsyncRange, AsyncTxn
from raftkv.client.calls import Key, Value
from raftkv.client.closing import Closing
from raftkv.client.coordination.electing import Election
from raftkv.client.coordination.leasing_sync import Lease
from raftkv.client.coordination.locking import Lock
from raftkv.client.coordination.reader_queue import queue_of_lock
from raftkv.client.coordination.registering import Presence, Registration
from raftkv.client.limits import DEFAULT_TIMEOUT_S as DEFAULT_TIMEOUT_S
from raftkv.client.limits import Limits
from raftkv.client.maintenance import Maintenance
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX, PAUSES_S, AttemptRules
from raftkv.client.scheduling.every import OnCrash, Run, Schedule
from raftkv.client.scheduling.job_queue import JobQueue
from raftkv.client.scheduling.job_queues import JobQueues
from raftkv.client.scheduling.leading import leading
from raftkv.client.scheduling.periods import Missed, Period
from raftkv.client.scheduling.semaphore import Semaphore, SlotQueue, checked_slots
from raftkv.client.sending import BlockingSender, SendingClient
from raftkv.client.threads.forwarding import blocking, converted, finished, forwarded_property, with_docstring_of
from raftkv.client.transacting import AsyncAttempt, AttemptBase, transact
from raftkv.client.transaction import OPERATIONS, KeyReference, Operations, TxnBuilder
from raftkv.client.transport.access import Access
from raftkv.client.transport.login import Login
from raftkv.client.values import KeyValue
from raftkv.client.watches.following import Follow, followed
from raftkv.client.watches.mirroring import Codec, Mirror, OnChange, OnError, mirror_in_thread
from raftkv.client.watches.watch_cursor import Only, WatchCursor, watch_request
from raftkv.client.watches.watching import Watch
from raftkv.durations import Duration
from raftkv.net.client_tls import ClientTls
from raftkv.net.namespace import Namespace

if TYPE_CHECKING:
    from raftkv.client.transport.grpcio_channel import GrpcioChannels

T = TypeVar("T")
U = TypeVar("U", Watch, Lease, Lock, Election, Mirror, Registration)


class Range(Iterator[KeyValue]):
    """The result of `Client.range`."""

    def __init__(self, pages: AsyncRange) -> None:
        self._inner = pages
        finished(pages._read_page())  # Otherwise, the range would show writes that its caller makes after the call.

    revision: Final[int] = forwarded_property(AsyncRange.revision)

    def __repr__(self) -> str:
        return repr(self._inner).replace("use `async for`", "iterate over it")

    def __next__(self) -> KeyValue:
        try:
            return finished(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


class Txn(TxnBuilder):
    """A transaction. Create it with `Client.txn`."""

    def __init__(self, client: SendingClient) -> None:
        super().__init__(client._sender.engine_provider.namespace)
        self._client = client

    commit = blocking(AsyncTxn.commit)


class Attempt(AttemptBase):
    """One attempt of `Client.transact`. All reads see one revision, and all writes are applied together at its end."""

    get = blocking(AsyncAttempt.get)
    require = blocking(AsyncAttempt.require)


class Client(Closing):
    """A client for one cluster, which any number of threads can share. Create it with `raftkv.connect`.

    Every request has a `timeout`. Like every duration, it is seconds, a `timedelta` or a text such as "5m". Requests
    raise the exceptions of `raftkv.errors`. If a write fails, the `outcome` of the exception is NOT_APPLIED or UNKNOWN.
    After a fork, the client works in the parent and in the child process. Callbacks such as `on_lost` run on separate
    threads.

    Attributes:
        op: creates the operations of transactions, for example `kv.op.put(...)`.
    """

    op: Operations = OPERATIONS
    _closed = True  # If the constructor fails, there is nothing that `__del__` must close.

    def __init__(
        self,
        endpoints: tuple[str, ...],
        *,
        timeout: Duration,
        limits: Limits | None = None,
        tls: ClientTls | None = None,
        login: Login | None = None,
        channels: GrpcioChannels | None = None,
        prefer_leader: bool = False,
        namespace: Namespace | None = None,
        discover: bool = False,
    ) -> None:
        access = Access(tuple(endpoints), tls, login, channels, prefer_leader, namespace, discover=discover)
        self._sender = BlockingSender(access, timeout, limits)
        self.op = Operations(self._sender.engine_provider.namespace)
        self._closed = False

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The given endpoints. With `discover=True`, those of the other members follow once the client has connected."""
        return self._sender.access.all_endpoints

    put = blocking(AsyncClient.put)
    get = blocking(AsyncClient.get)
    require = blocking(AsyncClient.require)
    history = blocking(AsyncClient.history)
    put_many = blocking(AsyncClient.put_many)
    get_many = blocking(AsyncClient.get_many)
    exists = blocking(AsyncClient.exists)
    create = blocking(AsyncClient.create)
    replace = blocking(AsyncClient.replace)
    expire = blocking(AsyncClient.expire)
    time_to_live = blocking(AsyncClient.time_to_live)
    increment = blocking(AsyncClient.increment)
    range = converted(AsyncClient.range, Range)
    count = blocking(AsyncClient.count)
    delete = blocking(AsyncClient.delete)
    leases = blocking(AsyncClient.leases)
    compact = blocking(AsyncClient.compact)
    status = blocking(AsyncClient.status)
    members = blocking(AsyncClient.members)
    hash_kv = blocking(AsyncClient.hash_kv)
    add_member = blocking(AsyncClient.add_member)
    remove_member = blocking(AsyncClient.remove_member)
    update_member = blocking(AsyncClient.update_member)
    promote_member = blocking(AsyncClient.promote_member)
    move_leader = blocking(AsyncClient.move_leader)
    snapshot = blocking(AsyncClient.snapshot)

    def __contains__(self, key: Key) -> bool:
        return self.exists(key)

    @with_docstring_of(AsyncClient.transact)
    def transact(self, function: Callable[[Attempt], T], *, timeout: Duration | None = None) -> T:
        result: T = finished(transact(self._sender, Attempt, function, timeout))
        return result

    @overload
    def mirror(
        self,
        prefix: Key,
        *,
        codec: Literal["text"] = "text",
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> Mirror[str]: ...
    @overload
    def mirror(
        self,
        prefix: Key,
        *,
        codec: Literal["bytes"],
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> Mirror[bytes]: ...
    @overload
    def mirror(
        self,
        prefix: Key,
        *,
        codec: Callable[[bytes], T],
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> Mirror[T]: ...
    @overload
    def mirror(
        self,
        prefix: Key,
        *,
        codec: Codec,
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> Mirror[Any]: ...
    @with_docstring_of(AsyncClient.mirror)
    def mirror(
        self,
        prefix: Key,
        *,
        codec: Codec = "text",
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> Mirror:
        seconds = self._sender.seconds(timeout)
        return self._kept(
            mirror_in_thread(self._sender.runner, prefix, codec, seconds, on_change, on_error, allow_stale=allow_stale)
        )

    @with_docstring_of(AsyncClient.follow)
    def follow(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        revision: int = 0,
        timeout: Duration | None = None,
    ) -> Follow:
        return Follow(
            self, followed(key, prefix), calls.checked_int("revision", revision), self._sender.seconds(timeout)
        )

    @with_docstring_of(AsyncClient.watch)
    def watch(
        self,
        key: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        revision: int = 0,
        previous: bool = False,
        only: Only | None = None,
        progress: bool = False,
        timeout: Duration | None = None,
    ) -> Watch:
        request = watch_request(key, end, prefix=prefix, revision=revision, previous=previous, only=only)
        cursor = WatchCursor(request, progress=progress, history=self._sender.access.cluster.history)
        return self._kept(Watch(self._sender.runner, cursor, self._sender.seconds(timeout)))

    @with_docstring_of(AsyncClient.lease)
    def lease(
        self,
        ttl: Duration,
        *,
        on_lost: Callable[[Lease], object] | None = None,
        renew: bool = True,
        timeout: Duration | None = None,
    ) -> Lease:
        seconds = self._sender.seconds(timeout)
        return self._kept(Lease(self._sender.runner, ttl, timeout=seconds, on_lost=on_lost, renew=renew))

    @with_docstring_of(AsyncClient.register)
    def register(self, key: Key, value: Value, *, ttl: Duration = 10, timeout: Duration | None = None) -> Registration:
        runner = self._sender.runner
        return self._kept(Registration(runner, Presence(runner, key, value, ttl, self._sender.seconds(timeout))))

    @with_docstring_of(AsyncClient.lock)
    def lock(
        self,
        name: Key,
        *,
        ttl: Duration = 10,
        timeout: Duration | None = None,
        lease: Lease | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        shared: bool = False,
    ) -> Lock:
        runner, limit = self._sender.runner, self._sender.timeout
        queue = queue_of_lock(runner, name, shared, timeout=limit)
        return self._kept(
            Lock(runner, name, ttl, timeout=limit, wait=timeout, lease=lease, on_lost=on_lost, queue=queue)
        )

    @with_docstring_of(AsyncClient.election)
    def election(
        self, name: Key, *, ttl: Duration = 10, on_lost: Callable[[Election], object] | None = None
    ) -> Election:
        return self._kept(Election(self._sender.runner, name, ttl, timeout=self._sender.timeout, on_lost=on_lost))

    @with_docstring_of(AsyncClient.leading)
    def leading(
        self, name: Key, *, value: Value | None = None, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractContextManager[Election]:
        return leading(self.election(name, ttl=ttl), value, timeout)

    @with_docstring_of(AsyncClient.every)
    def every(
        self,
        period: Period,
        job: Callable[[Run], object],
        *,
        name: str | None = None,
        missed: Missed = "last",
        on_crash: OnCrash = "repeat",
        ttl: Duration = 10,
        timezone: str | ZoneInfo | None = None,
        time_limit: Duration | None = None,
    ) -> Schedule:
        return Schedule(
            self,
            period,
            job,
            name=name,
            missed=missed,
            on_crash=on_crash,
            ttl=ttl,
            timezone=timezone,
            time_limit=time_limit,
        )

    @with_docstring_of(AsyncClient.semaphore)
    def semaphore(self, name: Key, slots: int, *, ttl: Duration = 10, timeout: Duration | None = None) -> Semaphore:
        runner, limit, number = self._sender.runner, self._sender.timeout, checked_slots(slots)

        def make() -> Lock:
            queue = SlotQueue(runner, name, number, timeout=limit)
            return self._kept(Lock(runner, name, ttl, timeout=limit, wait=timeout, queue=queue))

        return Semaphore(name, make)

    @with_docstring_of(AsyncClient.queue)
    def queue(
        self,
        name: Key,
        *,
        ttl: Duration = 10,
        attempts: int = ATTEMPTS_MAX,
        pauses: Duration | Sequence[Duration] = PAUSES_S,
        time_limit: Duration | None = None,
    ) -> JobQueue:
        return JobQueue(self, name, ttl, AttemptRules.checked(attempts, pauses, time_limit))

    @with_docstring_of(AsyncClient.queues)
    def queues(self, *queues: JobQueue) -> JobQueues:
        return JobQueues(self, queues)

    @with_docstring_of(AsyncClient.txn)
    def txn(self) -> Txn:
        return Txn(self)

    @with_docstring_of(AsyncClient.__getitem__)
    def __getitem__(self, key: Key) -> KeyReference:
        return KeyReference(key, self._sender.engine_provider.namespace)

    @property
    def maintenance(self) -> Maintenance:
        """Alarms and defragmentation."""
        return Maintenance(self)

    @with_docstring_of(AsyncClient.close)
    def close(self) -> None:
        self._closed = True
        self._sender.runner.close()

    def __del__(self) -> None:
        if not self._closed:
            warnings.warn(f"unclosed {self!r}", ResourceWarning, source=self, stacklevel=2)
            self._closed = True
            self._sender.runner.forget()

    def __reduce__(self) -> tuple[Any, ...]:
        """Let `pickle` create a new client of the same cluster in another process."""
        return _again, self._sender.arguments

    def __repr__(self) -> str:
        return f"<raftkv client of {self._sender.access}{' (closed)' if self._closed else ''}>"

    def _kept(self, user: U) -> U:
        """Give `user` a reference to this client, so that the client stays open as long as `user` exists."""
        user._client = self
        return user


def _again(access: Access, timeout: float, limits: Limits) -> Client:
    """Create the client that a pickle describes. Stored pickles contain the name of this function."""
    return Client(
        access.endpoints,
        timeout=timeout,
        limits=limits,
        tls=access.tls,
        login=access.login,
        channels=access.channels,
        prefer_leader=access.prefer_leader,
        namespace=access.namespace,
        discover=getattr(access, "discover", False),  # A stored pickle can lack it.
    )
