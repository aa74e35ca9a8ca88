"""The asyncio client. Its docstrings also describe the blocking client, which needs no `await` or `async`.

The methods pass their requests to a `Sender` (`sending.py`). Objects with background tasks, such as leases and locks,
get its `EngineProvider` (`coordination/loop_tasks.py`).
"""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Literal, SupportsIndex, TypeVar, overload
from zoneinfo import ZoneInfo

from raftkv.client import bulk, calls
from raftkv.client.administration import AsyncAdministration
from raftkv.client.bulk import Rows
from raftkv.client.calls import Key, Old, Sort, Value
from raftkv.client.closing import AsyncClosing
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.asyncio_wrappers import AsyncElection, AsyncLease, AsyncLock
from raftkv.client.coordination.reader_queue import queue_of_lock
from raftkv.client.coordination.registering import AsyncRegistration, Presence
from raftkv.client.limits import Limits
from raftkv.client.operation import Operation
from raftkv.client.pages import Pages
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX, PAUSES_S, AttemptRules
from raftkv.client.scheduling.every import AsyncRun, AsyncSchedule, OnCrash
from raftkv.client.scheduling.job_queue import AsyncJobQueue
from raftkv.client.scheduling.job_queues import AsyncJobQueues
from raftkv.client.scheduling.leading import AsyncLeading
from raftkv.client.scheduling.periods import Missed, Period
from raftkv.client.scheduling.semaphore import AsyncSemaphore, SlotQueue, checked_slots
from raftkv.client.sending import AsyncSender, SendingClient
from raftkv.client.transacting import AsyncAttempt, commit, transact
from raftkv.client.transaction import OPERATIONS, KeyReference, Operations, TxnBuilder
from raftkv.client.transport.access import Access
from raftkv.client.transport.login import Login
from raftkv.client.values import DeleteResult, KeyValue, PutResult, RangeResult, TxnResult
from raftkv.client.watches.following import AsyncFollow, followed
from raftkv.client.watches.key_history import read_history
from raftkv.client.watches.mirroring import AsyncMirror, Codec, MirrorTask, OnChange, OnError
from raftkv.client.watches.watch_cursor import Only, WatchCursor, WatchEvent, watch_request
from raftkv.client.watches.watching import AsyncWatch
from raftkv.durations import Duration
from raftkv.net.client_tls import ClientTls
from raftkv.net.namespace import Namespace

if TYPE_CHECKING:
    from raftkv.client.transport.grpcio_channel import GrpcioChannels

D = TypeVar("D")


class AsyncClient(AsyncAdministration, AsyncClosing):
    """A client for one cluster, which any number of tasks on one event loop can share. Create it with
    `raftkv.aio.connect`.

    Every request has a `timeout`. Like every duration, it is seconds, a `timedelta` or a text such as "5m". Requests
    raise the exceptions of `raftkv.errors`. If a write fails, the `outcome` of the exception is NOT_APPLIED or UNKNOWN.
    If a task is cancelled while it waits for a write, it is unknown whether the write is applied.

    After a fork, create a new client in the child process.

    Attributes:
        op: creates the operations of transactions, for example `kv.op.put(...)`.
    """

    op: Operations = OPERATIONS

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
        self._sender: AsyncSender = AsyncSender(access, timeout, limits)
        self.op = Operations(self._sender.engine_provider.namespace)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The given endpoints. With `discover=True`, those of the other members follow once the client has connected."""
        return self._sender.access.all_endpoints

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        lease: SupportsIndex = 0,
        previous: bool = False,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> PutResult:
        """Store a value.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            value: bytes, text that is encoded as UTF-8, a number, or `Json`.
            lease: a lease from `lease()`, or the ID of a lease. The key is deleted when this lease ends.
            previous: return the previous value.
            ttl: delete the key after this number of seconds (up to 1 % earlier), even if this client no longer runs.
                Cannot be combined with `lease`.
            timeout: seconds.

        Raises:
            LeaseLost: the lease has expired or was revoked, so the client has not sent the write.
            RequestError: the request failed. Its `outcome` says whether the write might have been applied.
        """
        return await self._sender.write(
            lambda of: calls.put(key, value, lease=of, previous=previous), lease, ttl, timeout
        )

    @overload
    async def get(
        self, key: Key, *, revision: int = 0, serializable: bool = False, timeout: Duration | None = None
    ) -> KeyValue | None: ...
    @overload
    async def get(
        self, key: Key, *, revision: int = 0, serializable: bool = False, timeout: Duration | None = None, default: D
    ) -> KeyValue | D: ...
    async def get(
        self,
        key: Key,
        *,
        revision: int = 0,
        serializable: bool = False,
        timeout: Duration | None = None,
        default: object = None,
    ) -> object:
        """Read one key.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            revision: read the state at this revision; 0: the current state.
            serializable: allow the member to answer from its own state, which might be outdated, without contacting
                other members.
            timeout: seconds.
            default: result if the key does not exist.

        Raises:
            Compacted: a compaction has deleted the values at `revision`.
            FutureRevision: `revision` is greater than the current revision of the store.
        """
        found = await self._sender.send(calls.get(key, revision=revision, serializable=serializable), timeout)
        return default if found is None else found

    async def require(
        self, key: Key, *, revision: int = 0, serializable: bool = False, timeout: Duration | None = None
    ) -> KeyValue:
        """Do the same as `get`, but raise KeyError if the key does not exist."""
        found = await self._sender.send(calls.get(key, revision=revision, serializable=serializable), timeout)
        if found is None:
            raise KeyError(key)
        return found

    async def history(self, key: Key, *, timeout: Duration | None = None) -> list[WatchEvent]:
        """Return the puts and deletions of one key, oldest first.

        After a compaction, the list begins with the value that the key had then, if any. Each event's
        `item.mod_revision` is its revision. All values are held in memory.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            timeout: seconds for each response of the server.
        """
        data, seconds = calls.get_request(key).key, self._sender.seconds(timeout)
        return await self._sender.run(lambda engine: read_history(engine, data, seconds))

    async def put_many(
        self,
        rows: Rows,
        *,
        lease: SupportsIndex = 0,
        progress: Callable[[int], object] | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Store many values, and return their number.

            await kv.put_many({"a": "1", "b": "2"})
            await kv.put_many(((row.id, row.text) for row in table), progress=print)

        The client stores the values in transactions of up to 128 keys and 256 KiB, and sends several transactions at a
        time. A value of more than 256 KiB is stored in a transaction of its own. Each transaction is stored completely
        or not at all. If `rows` contains a key several times, the last value is stored.

        Args:
            rows: a mapping of keys to values, or an iterable of (key, value) pairs, which is read step by step.
            lease: delete the keys when this lease ends.
            progress: function that is called with the number of values that were stored so far.
            ttl: delete the keys after this number of seconds, as for `put`.
            timeout: seconds for each transaction.

        Raises:
            RequestError: some rows were not stored. The notes of the exception contain the number of stored rows. If
                the failed transaction had only one row, the notes also contain the key of this row.
        """
        return await bulk.put_many(self._sender, rows, lease=lease, progress=progress, ttl=ttl, timeout=timeout)

    async def get_many(
        self, keys: Iterable[Key] | Key, *, revision: int = 0, timeout: Duration | None = None
    ) -> dict[Key, KeyValue | None]:
        """Read many keys, all at the same revision. If a key does not exist, its value in the result is None.

        Args:
            keys: text or bytes; the result contains the keys in the same form. A single string counts as one key.
            revision: read the state at this revision; 0: the current state.
            timeout: seconds for each read.
        """
        return await bulk.get_many(self._sender, keys, revision=revision, timeout=timeout)

    async def exists(self, key: Key, *, timeout: Duration | None = None) -> bool:
        """Return whether a key exists."""
        return await self._sender.send(calls.exists(key), timeout)

    def __contains__(self, key: Key) -> bool:
        raise TypeError(f"`in` cannot wait for an answer: await kv.exists({key!r})")

    async def create(
        self,
        key: Key,
        value: Value,
        *,
        lease: SupportsIndex = 0,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> PutResult | None:
        """Store a value if the key does not exist; otherwise return None. Arguments as for `put`."""
        return await self._sender.write(lambda of: calls.create(key, value, lease=of), lease, ttl, timeout)

    async def replace(
        self,
        key: Key,
        value: Value,
        *,
        old: Old = ...,
        lease: SupportsIndex = 0,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> PutResult | None:
        """Store a value if the key exists and has the expected value; otherwise return None.

            item = await kv.get("mode")
            if not await kv.replace("mode", "green", old=item): ...  # another client has changed it

        Args:
            key: bytes, or text that is encoded as UTF-8.
            value: the new value, as for `put`.
            old: expected value, or a result of `get`. With a result of `get`, the value is stored only if the key has
                not changed since this read. If `old` is None, which `get` returns for a missing key, nothing is stored.
                By default, any existing value is replaced.
            lease: delete the key when this lease ends.
            ttl: delete the key after this number of seconds, as for `put`.
            timeout: seconds.
        """
        return await self._sender.write(lambda of: calls.replace(key, value, old=old, lease=of), lease, ttl, timeout)

    async def expire(self, key: Key, ttl: Duration | None, *, timeout: Duration | None = None) -> bool:
        """Give a key a new TTL in place of its TTL or lease, and keep its value. Returns False if it does not exist.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            ttl: seconds from now, as for `put`; None: the key becomes permanent.
            timeout: seconds.
        """
        return await self._sender.write(lambda of: calls.attach(key, lease=of), 0, ttl, timeout) is not None

    async def time_to_live(self, key: Key, *, timeout: Duration | None = None) -> int | None:
        """Return the whole seconds until a key's TTL or lease ends; None if the key is permanent. `timeout` applies to
        each of the two requests.

        Raises:
            KeyError: the key does not exist.
        """
        item = await self._sender.send(calls.get(key), timeout)
        if item is None:
            raise KeyError(key)
        return max(0, await self._sender.send(lease_calls.remaining_ttl(item.lease), timeout)) if item.lease else None

    @overload
    async def increment(
        self,
        key: Key,
        by: int = 1,
        *,
        lease: SupportsIndex = 0,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int: ...
    @overload
    async def increment(
        self,
        key: Key,
        by: int = 1,
        *,
        least: int,
        lease: SupportsIndex = 0,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int | None: ...
    async def increment(
        self,
        key: Key,
        by: int = 1,
        *,
        least: int | None = None,
        lease: SupportsIndex = 0,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int | None:
        """Add a number to a counter, and return the counter's new value. The value of the key must be a whole number as
        text. If the key does not exist, the counter starts at 0.

        No increment is lost or applied twice, even if many clients change the counter at the same time. The store
        itself adds. With etcd and older clusters, one compare-and-swap applies all waiting increments of this client.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            by: number to add; can be negative.
            least: lowest allowed value, as in `increment("stock", -1, least=0)`. If the new value would be less, the
                counter does not change and the result is None.
            lease: delete the key when this lease ends; 0: do not change the key's lease.
            ttl: if the key does not exist yet, create it and delete it after this number of seconds. Cannot be combined
                with `lease`.
            timeout: seconds.

        Raises:
            ConfigError: the value of the key or the argument `by` is not a whole number.
        """
        return await self._sender.increment(key, by, least, lease, ttl, timeout)

    async def transact(
        self, function: Callable[[AsyncAttempt], Awaitable[D] | D], *, timeout: Duration | None = None
    ) -> D:
        """Run a function that reads and writes keys as one isolated transaction, and return its result.

            async def order(attempt):
                left = int((await attempt.require("stock/nuts")).text)
                if left < 3: raise SoldOut
                attempt.put("stock/nuts", left - 3)

            await kv.transact(order)

        All reads see the same revision, and the writes are applied together. If a key that was read changes in the
        meantime, `function` is called again, so it should have no effects except through `attempt`. If it raises an
        error, nothing is written. Conflicting transactions of one client run one after the other.

        Args:
            function: gets an `AsyncAttempt`, which has the methods `get`, `require`, `put`, `delete` and `add_job`.
            timeout: seconds for all attempts together.

        Raises:
            DeadlineExceeded: other clients changed the keys during every attempt. Nothing was written.
            RequestError: the request failed. Its `outcome` says whether the write might have been applied.
        """
        result: D = await transact(self._sender, AsyncAttempt, function, timeout)
        return result

    @overload
    async def mirror(
        self,
        prefix: Key,
        *,
        codec: Literal["text"] = "text",
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncMirror[str]: ...
    @overload
    async def mirror(
        self,
        prefix: Key,
        *,
        codec: Literal["bytes"],
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncMirror[bytes]: ...
    @overload
    async def mirror(
        self,
        prefix: Key,
        *,
        codec: Callable[[bytes], D],
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncMirror[D]: ...
    @overload
    async def mirror(
        self,
        prefix: Key,
        *,
        codec: Codec,
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncMirror[Any]: ...
    async def mirror(
        self,
        prefix: Key,
        *,
        codec: Codec = "text",
        on_change: OnChange | None = None,
        on_error: OnError | None = None,
        allow_stale: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncMirror:
        """Return a read-only dictionary of all keys with a prefix, which the client keeps up to date.

            config = await kv.mirror("config/", codec="json")
            config["mode"]          # the value of config/mode, without a request
            await config.wait()     # until something changes

        The dictionary keeps its last values while no server can be reached. It is updated until it is closed or
        garbage-collected, or the client is closed.

        Args:
            prefix: `""` for all keys. The names in the dictionary are the keys without the prefix, as text.
            codec: how to decode the values: "text", "json", "bytes", or a function that gets the stored bytes.
            on_change: called with the set of changed names after each update.
            on_error: called with a name and an exception if a value cannot be decoded; the last valid value stays. The
                name is None if the keys cannot be read any more. By default, these errors are logged.
            allow_stale: if no quorum answers within the timeout, begin with the values of one node, which might be old.
                `is_stale` is then True until a quorum answers.
            timeout: seconds for each request.

        Raises:
            RequestError: the keys cannot be read.
        """
        task = MirrorTask(
            self._sender.engine_provider,
            prefix,
            codec,
            self._sender.seconds(timeout),
            on_change,
            on_error,
            allow_stale=allow_stale,
        )
        await task.start()
        return AsyncMirror(task)

    def follow(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        revision: int = 0,
        timeout: Duration | None = None,
    ) -> AsyncFollow:
        """Iterate over the current value of one key, or of all keys with a prefix, and then over all later changes.

            async for batch in kv.follow(prefix="config/"):  # the first batch contains all existing keys
                for event in batch:
                    print(event.kind, event.name, event.text)

        The attribute `state` of the returned object contains all keys, including the changes in the last batch. If a
        compaction has deleted changes before the client received them, the next batch contains the differences between
        `state` and the current keys. `batch.is_snapshot` is True for the first batch, and for a batch that replaces
        compacted changes.

        Args:
            key: one key.
            prefix: all keys with this prefix; `""`: all keys.
            revision: continue after this revision; 0: begin with the current state.
            timeout: seconds for each read request, and for a server to accept the watch.
        """
        return AsyncFollow(
            self, followed(key, prefix), calls.checked_int("revision", revision), self._sender.seconds(timeout)
        )

    def range(
        self,
        start: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        limit: int | None = None,
        revision: int = 0,
        sort: Sort = "key",
        descending: bool = False,
        keys_only: bool = False,
        serializable: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncRange:
        """Iterate over the keys of a range. The client reads the range in several pages, all at the same revision.

            async for item in kv.range(prefix="config/"):
                print(item.name, item.text)

        `range("a")` reads from "a" to the last key. The blocking client reads the first page at the call, and the
        asyncio client when the iteration begins.

        Args:
            start: first key of the range; None: the first key in the store.
            end: the range ends before this key; None: after the last key in the store.
            prefix: read all keys with this prefix, instead of `start` and `end`.
            limit: maximum number of keys.
            revision: read the state at this revision; 0: the state when the first page is read.
            sort: sort by this attribute. The client reads the range in pages only in ascending order of its keys. With
                any other order, one response contains the whole range.
            descending: reverse the order.
            keys_only: do not read the values. etcd 3.7 then also leaves out the leases.
            serializable: allow the member to answer from its own state, which might be outdated.
            timeout: seconds for each page.

        Raises:
            Compacted: a compaction has deleted the values at this revision during the iteration.
        """
        request = calls.range_request(
            start,
            end,
            prefix=prefix,
            limit=limit,
            revision=revision,
            sort=sort,
            descending=descending,
            keys_only=keys_only,
            serializable=serializable,
        )
        return AsyncRange(self, Pages(request), self._sender.seconds(timeout))

    async def count(
        self,
        start: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        revision: int = 0,
        serializable: bool = False,
        timeout: Duration | None = None,
    ) -> int:
        """Return the number of all keys, of the keys with a prefix, or of the keys from `start` up to before `end`.

        `count("a")` counts from "a" to the last key. To check a single key, use `exists("a")`.
        """
        operation = calls.count(start, end, prefix=prefix, revision=revision, serializable=serializable)
        return await self._sender.send(operation, timeout)

    async def delete(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        end: Key | None = None,
        previous: bool = False,
        timeout: Duration | None = None,
    ) -> DeleteResult:
        """Delete one key, the keys from `key` up to before `end`, or all keys with a prefix (`prefix=""`: all keys).

        With `previous=True`, the result contains the deleted keys and their values.
        """
        return await self._sender.send(calls.delete(key, prefix=prefix, end=end, previous=previous), timeout)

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
    ) -> AsyncWatch:
        """Receive every change of one key, of the keys from `key` up to before `end`, or of all keys with a prefix.

            async with kv.watch(prefix="config/") as events:
                async for batch in events:  # the changes of one revision; every change arrives once, in order
                    for event in batch:
                        print(batch.revision, event.kind, event.key, event.value)

        If a server fails or the leader changes, the watch continues at another endpoint.

        Without a `revision`, the watch receives every change that this client makes after the call of `watch`. Changes
        by other clients might be missed if they happen before the `async with` block begins, or before the first `next`
        has reached a server. If no server answers within `timeout` of the call, this client's changes can be missed, too.
        A block or a first `next` that begins after that raises the error, once.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            end: the watched range ends before this key.
            prefix: watch all keys with this prefix, instead of `key` and `end`; `""`: all keys.
            revision: first revision whose changes are received; 0: only receive new changes.
            previous: include the previous value in each event.
            only: receive only events of this kind, "put" or "delete".
            progress: also receive batches without events, which show that the watch has received all changes up to
                their revision.
            timeout: maximum seconds to wait until a server has accepted the watch. The watch itself has no time limit.

        Raises:
            ConfigError: an argument is out of range, or contradicts another.
            Compacted: raised during the iteration if a compaction has deleted changes before the watch received them,
                or if a restore has taken back changes that it has received.
        """
        request = watch_request(key, end, prefix=prefix, revision=revision, previous=previous, only=only)
        seconds = self._sender.seconds(timeout)
        made_at = None if revision else self._sender.revision_now(request.key, seconds)
        cursor = WatchCursor(request, progress=progress, history=self._sender.access.cluster.history)
        return AsyncWatch(lambda: self._sender.engine().watch_pool(), cursor, seconds, made_at=made_at)

    def lease(
        self,
        ttl: Duration,
        *,
        on_lost: Callable[[AsyncLease], object] | None = None,
        renew: bool = True,
        timeout: Duration | None = None,
    ) -> AsyncLease:
        """Create a lease. Keys that are attached to the lease are deleted when the lease ends. The lease is renewed in
        the background until it is revoked.

            async with kv.lease(10) as lease:  # revoked at the end of the block
                await kv.put("alive/me", "", lease=lease)
                while not await lease.lost.wait(1): ...

        A lease survives failovers. A lease is *lost* when no renewal succeeds within its TTL. The client counts the TTL
        from the time at which it sends the request, so the client never considers a lease valid for longer than the
        servers do.

        Args:
            ttl: seconds after which the lease expires if it is not renewed. Servers might grant a longer TTL, because
                they have a minimum.
            on_lost: called with the lease when it is lost, but not when it is revoked.
            renew: if False, the client does not renew the lease, so its keys are deleted after the TTL. To let a single
                key expire, use `put(ttl=…)`.
            timeout: seconds for each call.

        Raises:
            ConfigError: `ttl` is not a duration greater than 0.
            RequestError: the lease was not granted.
        """
        return AsyncLease(
            self._sender.engine_provider, ttl, timeout=self._sender.seconds(timeout), on_lost=on_lost, renew=renew
        )

    def register(
        self, key: Key, value: Value, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AsyncRegistration:
        """Keep a key present while a block runs, so that other processes can find this one.

            async with kv.register("running/web-1", "10.0.0.7:8000"):
                await serve()

        If the key expires during an outage or is deleted, the client puts it again, and logs both events. If another
        process registers the same key, this one leaves it alone until it is deleted, and also at the end of the block.

        Args:
            key: bytes, or text that is encoded as UTF-8. An existing value is replaced when the block begins.
            value: as for `put`.
            ttl: seconds after which the key of a dead process is deleted.
            timeout: seconds for the first put, and for the removal.

        Raises (when entered):
            RequestError: the key could not be stored.
        """
        engine_provider = self._sender.engine_provider
        return AsyncRegistration(
            engine_provider, Presence(engine_provider, key, value, ttl, self._sender.seconds(timeout))
        )

    async def leases(self, *, timeout: Duration | None = None) -> tuple[int, ...]:
        """Return the IDs of all leases of the store, also in a namespace."""
        return await self._sender.send(lease_calls.leases(), timeout)

    def lock(
        self,
        name: Key,
        *,
        ttl: Duration = 10,
        timeout: Duration | None = None,
        lease: AsyncLease | None = None,
        on_lost: Callable[[AsyncLock], object] | None = None,
        shared: bool = False,
    ) -> AsyncLock:
        """A distributed lock, which callers in all processes get one at a time, in the order in which they asked.

            async with kv.lock("deploy", ttl=10) as lock:
                lock.fencing_token   # greater than the token of every earlier holder
                lock.lost            # an event that is set when the lock is lost

        A holder can be paused until its lease has expired, without noticing it. Everything that the lock protects must
        therefore check the *fencing token*. For writes to this store, use the condition `lock.fence`:

            done = await kv.txn().when(lock.fence).then(kv.op.put("deployed", version)).commit()
            if not done.succeeded: ...  # another client has the lock

        Other systems must get `lock.fencing_token`, and reject a token that is smaller than an earlier one.

        The end of the `async with` block releases the lock, and raises LeaseLost if it was lost in the block. `etcdctl
        lock` and etcd's Go client can compete for the same lock.

        Args:
            name: every caller that holds the lock or waits for it has the key NAME/LEASE, with the ID of its lease.
            ttl: seconds after which the lock of a dead client becomes free.
            timeout: seconds to wait for the lock; None: no limit.
            lease: use this lease instead of a new one. A release does not revoke it. Two locks with the same name and
                lease exclude each other.
            on_lost: called with the lock when it is lost.
            shared: hold the lock together with other shared callers, as the reader of a read-write lock. It waits only
                for earlier exclusive callers. The tokens of shared holders do not order their writes.

        Raises (when entered, or by `acquire`):
            DeadlineExceeded: the lock was not free in time.
            LeaseLost: the lease was lost during the wait.
        """
        engine_provider, limit = self._sender.engine_provider, self._sender.timeout
        queue = queue_of_lock(engine_provider, name, shared, timeout=limit)
        return AsyncLock(
            engine_provider, name, ttl, timeout=limit, wait=timeout, lease=lease, on_lost=on_lost, queue=queue
        )

    def election(
        self, name: Key, *, ttl: Duration = 10, on_lost: Callable[[AsyncElection], object] | None = None
    ) -> AsyncElection:
        """An election: one of several candidates leads until it resigns or dies, and then the next candidate leads.

            async with kv.election("primary", ttl=10) as election:  # resigns at the end
                await election.campaign("10.0.0.7:5432")            # returns when this candidate leads
                while not await election.lost.wait(1): ...

            async for leader in kv.election("primary").observe(): print(leader.text)

        A process that was paused might still consider itself the leader after another candidate was elected. Protect a
        leader's writes with `when(election.fence)` or `election.fencing_token`, as for a lock. Candidates that use
        `etcdctl elect` or etcd's Go client can take part in the same election.

        Args:
            name: name of the election. Every candidate has the key NAME/LEASE, where LEASE is the ID of its lease.
            ttl: seconds after which a dead leader is replaced.
            on_lost: function that is called with the election when the leadership is lost.
        """
        return AsyncElection(self._sender.engine_provider, name, ttl, timeout=self._sender.timeout, on_lost=on_lost)

    def leading(
        self, name: Key, *, value: Value | None = None, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AbstractAsyncContextManager[AsyncElection]:
        """Run a block in one process at a time, as long as this process leads.

            while True:
                with suppress(raftkv.LeaseLost):
                    async with kv.leading("scheduler") as term:
                        await run_scheduler(term.fencing_token)

        Guaranteed: at most one process considers itself the leader. The next one leads as soon as the block ends, or
        after the TTL if this process is killed.

        Not guaranteed: that the block has stopped by then. With asyncio, it is cancelled when the leadership is lost;
        on a thread, it must check `term.lost` or call `term.require()`. A process can also be paused at any point, so
        protect writes with `when(term.fence)` or `term.fencing_token`, as for a lock.

        Args:
            name: name of the election. Other processes find the leader with `kv.election(name).leader()`.
            value: text that identifies the leader to them; None: host name and process ID.
            ttl: seconds after which a dead leader is replaced.
            timeout: seconds to wait for the leadership; None: no limit, even while no server can be reached.

        Raises (when entered, or at the end of the block):
            DeadlineExceeded: this process was not elected in time.
            LeaseLost: the leadership was lost.
        """
        return AsyncLeading(self.election(name, ttl=ttl), value, timeout)

    def every(
        self,
        period: Period,
        job: Callable[[AsyncRun], object],
        *,
        name: str | None = None,
        missed: Missed = "last",
        on_crash: OnCrash = "repeat",
        ttl: Duration = 10,
        timezone: str | ZoneInfo | None = None,
        time_limit: Duration | None = None,
    ) -> AsyncSchedule:
        """Run a periodic job in one of the processes that call this method. If that process dies, another takes over.

            async def clean_up(run):
                await run.done(kv.op.delete("old"))  # optional: write, and mark the run as done, atomically

            kv.every("5m", clean_up)
            kv.every("0 3 * * mon-fri", report, timezone="Europe/Berlin")

        Periods begin at multiples of their length in UTC, by the leader's clock: for "5m", at 12:00, 12:05 and so on.

        Guaranteed: once a period's run is recorded as done, the job never runs for it again, and the writes passed to
        `run.done(...)` are applied once. A run begins only after the previous one has ended or its process has lost the
        leadership, so a long run delays the next.

        Not guaranteed: a job might *run* more than once for a period, because a process can die before the run is
        recorded as done. Send `run.id` to other systems as an idempotency key.

        With `on_crash="repeat"`, an exception is logged, and the job is called again after a growing pause. When the
        leadership is lost, an asyncio job is cancelled, but a job on a thread must check `run.lost`.

        Args:
            period: "30s", "5m", "2h", "1d", whole seconds, a `timedelta`, or a cron expression with five fields, which
                needs the extra `cron`.
            job: gets the run as its argument. The blocking client calls it on a thread. With asyncio, it should be a
                coroutine function, because a plain function blocks the event loop.
            name: name of the schedule, the same in all processes; by default, `schedules/` and the name of the
                function, with its module if another function has that name. The key with this name stores the last run.
            missed: which missed periods to run late: only the "last", "all", or "none". With "none", a period is
                skipped if no process could begin it within twice the TTL.
            on_crash: if a job fails or its process dies, "repeat" makes up to five attempts, and "skip" only one.
            ttl: seconds after which another process replaces one that has died.
            timezone: time zone of a cron expression; by default UTC. A fixed time of day runs once, also on the days on
                which the clock skips or repeats it.
            time_limit: seconds after which an attempt has failed, and this process gives up the leadership.

        Raises:
            ConfigError: an argument is invalid, or this client already has a schedule with this name.
        """
        return AsyncSchedule(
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

    def semaphore(
        self, name: Key, slots: int, *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AsyncSemaphore:
        """A semaphore: a lock that up to `slots` callers in all processes can hold at the same time. Callers get a slot
        in the order in which they asked for it.

            async with kv.semaphore("render", 5) as slot:
                await render(); slot.lost  # as for a lock

        Guaranteed: at most `slots` callers consider themselves holders at the same time, if all processes use the same
        value of `slots`.

        Not guaranteed: protection of data outside the store. Other systems cannot reject a process that has lost its
        slot of the semaphore, because several holders have valid fencing tokens at the same time.

        Args:
            name: name of the semaphore. Every caller that holds a slot or waits for one has the key NAME/LEASE, where
                LEASE is the ID of its lease.
            slots: maximum number of holders.
            ttl: seconds after which the slot of a dead client becomes free.
            timeout: seconds to wait for a slot; None: no limit.

        Raises (when entered):
            DeadlineExceeded: there was no free slot in time.
        """
        engine_provider, limit, number = self._sender.engine_provider, self._sender.timeout, checked_slots(slots)

        def make() -> AsyncLock:
            queue = SlotQueue(engine_provider, name, number, timeout=limit)
            return AsyncLock(engine_provider, name, ttl, timeout=limit, wait=timeout, queue=queue)

        return AsyncSemaphore(name, make)

    def queue(
        self,
        name: Key,
        *,
        ttl: Duration = 10,
        attempts: int = ATTEMPTS_MAX,
        pauses: Duration | Sequence[Duration] = PAUSES_S,
        time_limit: Duration | None = None,
    ) -> AsyncJobQueue:
        """A queue of jobs for any number of workers.

            await kv.queue("mails").put(raftkv.Json({"to": "ann"}))

            async for job in kv.queue("mails"):  # waits for the next job
                async with job:  # the end of the block completes the job; after an exception, the job is repeated later
                    await send(job.json(), idempotency_key=job.id)

        Guaranteed: a job is not lost once `put` has returned. Only one worker can complete a job with `job.done(...)`,
        which applies the worker's writes in the same transaction. If a worker dies, another worker gets its jobs after
        the TTL. After its last attempt, a job moves to the failed jobs, which `failed()` returns.

        Not guaranteed: a job might *run* more than once, because a worker can die after it has finished the job and
        before it calls `done`. The order of the jobs is not guaranteed either. Workers take jobs roughly in the order
        in which the jobs were added, according to the clocks of the processes that added them.

        Args:
            name: name of the queue. All keys of the queue begin with NAME/.
            ttl: seconds after which the jobs of a dead worker return to the queue.
            attempts: number of failed attempts after which this worker gives a job up.
            pauses: durations to wait after the first, second, … failure. The last pause is repeated.
            time_limit: duration after which an attempt has failed, and `job.lost` is set. A duration is a number of
                seconds, a `timedelta`, or a text such as "5m".
        """
        return AsyncJobQueue(self, name, ttl, AttemptRules.checked(attempts, pauses, time_limit))

    def queues(self, *queues: AsyncJobQueue) -> AsyncJobQueues:
        """Serve several queues with one worker. Each job comes from the first queue that has a waiting one.

            async for job in kv.queues(kv.queue("urgent"), kv.queue("normal", time_limit="10m")):
                async with job:
                    await render(job.json())

        Each queue keeps its settings and guarantees, and `job.queue` is the queue of a job. A running job is not
        interrupted, and a queue that always has jobs starves the later ones.

        Args:
            queues: different queues of this client, the most urgent one first.
        """
        return AsyncJobQueues(self, queues)

    def txn(self) -> AsyncTxn:
        """Build a transaction: `await kv.txn().when(...).then(...).otherwise(...).commit()`."""
        return AsyncTxn(self)

    def __getitem__(self, key: Key) -> KeyReference:
        """Refer to a key in a condition, without a request: `kv["config/mode"].value == b"blue"`."""
        return KeyReference(key, self._sender.engine_provider.namespace)

    async def close(self) -> None:
        """Release locks and elections, and close the connections. Later calls raise `Cancelled`.

        Leases from `lease()` are no longer renewed, and locks that use them end when they expire. If no server answers
        within half a second, the other locks and elections also remain until their leases expire.
        """
        await self._sender.close()

    def __del__(self) -> None:
        sender = getattr(self, "_sender", None)  # If `__init__` has failed, there is no sender.
        if sender is not None and sender.is_unclosed:
            warnings.warn(f"unclosed {self!r}", ResourceWarning, source=self, stacklevel=2)

    def __reduce__(self) -> tuple[Any, ...]:
        """Let `pickle` create a new client of the same cluster in another process."""
        return _again, self._sender.arguments

    def __repr__(self) -> str:
        return repr(self._sender)


def _again(access: Access, timeout: float, limits: Limits) -> AsyncClient:
    """Create the client that a pickle describes. Stored pickles contain the name of this function."""
    return AsyncClient(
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


class AsyncRange(AsyncIterator[KeyValue]):
    """The result of `AsyncClient.range`."""

    def __init__(self, client: SendingClient, pages: Pages, timeout: float) -> None:
        self._client = client
        self._pages = pages
        self._timeout = timeout
        self._items: Iterator[KeyValue] = iter(())

    @property
    def revision(self) -> int:
        """Revision at which all keys are read; 0 until the first page was read, unless the caller has chosen one."""
        return self._pages.revision

    def __repr__(self) -> str:
        return f"<raftkv range{f' at revision {self.revision}' if self.revision else ', nothing read yet'}: use `async for`>"

    async def __anext__(self) -> KeyValue:
        while True:
            for item in self._items:
                return item
            if self._pages.is_done:
                raise StopAsyncIteration
            await self._read_page()

    async def _read_page(self) -> None:
        self._items = iter(await self._pages.read(self._read))

    async def _read(self, page: Operation[RangeResult]) -> RangeResult:
        return await self._client._sender.send(page, self._timeout)


class AsyncTxn(TxnBuilder):
    """A transaction. Create it with `AsyncClient.txn`."""

    def __init__(self, client: SendingClient) -> None:
        super().__init__(client._sender.engine_provider.namespace)
        self._client = client

    async def commit(self, *, timeout: Duration | None = None) -> TxnResult:
        """Apply the transaction atomically, at one revision. If a condition does not hold, `succeeded` is False.

        Raises:
            RequestError: the request failed. Its `outcome` says whether the write might have been applied.
        """
        return await commit(self._client._sender, self, timeout)
