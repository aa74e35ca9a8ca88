"""Keeps a key present while a block runs, for service discovery.

    put on a new lease ─► watch ─► key deleted, or lease lost ─► put again, unless another process has the key
                            ▲───────────────────────────────────────┘

The first put replaces any value, because a restarted process must not wait for the TTL of its predecessor. The key is
only ever deleted together with its lease, so the key of a successor stays.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Final, Self

from raftkv.client import calls
from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.coordination.key_queue import watch_from
from raftkv.client.coordination.leasing import REPORTED_GONE, LeaseKeeper, checked_ttl
from raftkv.client.coordination.loop_tasks import PAUSE_S, EngineProvider, end_block, log, perform_with_retries
from raftkv.client.limits import checked_timeout, timeout_until
from raftkv.client.threads.blocks import if_interrupted, interrupt_safe_exit
from raftkv.client.threads.forwarding import with_docstring_of
from raftkv.client.threads.runner import Runner
from raftkv.client.transaction import OPERATIONS, Condition, KeyReference, TxnBuilder
from raftkv.client.transport.engine import Engine
from raftkv.durations import Duration
from raftkv.errors import Compacted, DeadlineExceeded, LeaseLost, NotFound, PermissionDenied, RequestError, Unavailable
from raftkv.pb import rpc_pb2

REJECTED_S: Final = 1.0
"""Pause after the store has rejected a request, for example because it is full."""


class Presence:
    """The background task (`loop_tasks.LoopTask`) that keeps the key of one `with` block present."""

    def __init__(self, engine_provider: EngineProvider, key: Key, value: Value, ttl: Duration, timeout: float) -> None:
        self.timeout = timeout
        self._engine_provider = engine_provider
        self._key = to_bytes(key)
        self._value = to_bytes(value, "value")
        self._is_outdated = False
        """Whether the key might still have the value from before the last `update`."""
        self._new_lease = partial(LeaseKeeper, engine_provider, checked_ttl(ttl), timeout=timeout, revoke_on_close=True)
        self._lease = self._new_lease()
        self._own_leases: set[int] = set()
        """The leases to which the key might be attached. After an outage, the store still has the lost one."""
        self._last_error = ""
        self._task: asyncio.Task[None] | None = None
        self._was_entered = False

    def enter_once(self) -> None:
        if self._was_entered:
            raise RuntimeError("a registration serves one block: call register again")
        self._was_entered = True

    async def start(self) -> None:
        """Put the key, and keep it present from then on."""
        end = time.monotonic() + self.timeout
        try:
            while not await self._put_on_new_lease(end):
                self._lease.validity.end(REPORTED_GONE, is_lost=True)
            self._engine_provider.add(self)
        except BaseException as error:
            if isinstance(error, PermissionDenied):
                self._report_refusal(error)
            await self.abandon()
            raise

    async def _put_on_new_lease(self, end: float) -> bool:
        """Returns False if the lease has expired before the put has arrived."""
        lease = self._lease = self._new_lease()
        await lease.start(timeout_until(end))
        self._own_leases = {lease.id}
        try:
            await perform_with_retries(
                self._engine_provider,
                partial(calls.put, self._key, self._value, lease=lease.id),
                end - time.monotonic(),
            )
        except NotFound:
            return False
        return True

    async def update(self, value: Value, timeout: Duration | None) -> None:
        """See `AsyncRegistration.update`."""
        seconds = self.timeout if timeout is None else checked_timeout(timeout)
        if self._task is None:
            raise RuntimeError("a registration can be updated only within its block, and not in a forked child")
        self._value, self._is_outdated = to_bytes(value, "value"), True
        await self._put_if(KeyReference(self._key).lease == self._lease.id, self._lease.id, seconds)

    async def _put_if(self, condition: Condition, lease_id: int, timeout: float) -> None:
        value = self._value
        txn = TxnBuilder().when(condition).then(OPERATIONS.put(self._key, value, lease=lease_id))
        if await perform_with_retries(self._engine_provider, lambda: calls.txn(txn._request), timeout):
            self._is_outdated = value is not self._value

    async def stop(self) -> None:
        """Remove the key, unless another process has replaced it."""
        self._end_task()
        await self._lease.release()

    async def abandon(self) -> None:
        """Like `stop`, without waiting for a server."""
        self._end_task()
        if self._lease.is_granted and not self._lease.validity.is_over:
            self._lease.revoke_soon("its registration has ended")

    def _end_task(self) -> None:
        self._engine_provider.discard(self)
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def start_on(self, engine: Engine) -> None:
        self._task = engine.spawn(self._run(engine))

    def on_client_close(self) -> None:
        """Do nothing, because the key ends with its lease."""

    def after_fork_in_child(self) -> None:
        self._task = None

    async def _run(self, engine: Engine) -> None:
        while not engine.is_closed:
            lease = self._lease
            try:
                await lease.start()
                await lease.run_while_valid(self._keep(lease.id))
            except (LeaseLost, NotFound):
                self._report("its lease has expired or was revoked")
                lease.validity.end(REPORTED_GONE, is_lost=True)
                self._lease = self._new_lease()
            except (Unavailable, DeadlineExceeded, Compacted):
                await asyncio.sleep(PAUSE_S)
            except PermissionDenied as error:
                self._report_refusal(error)
                await asyncio.sleep(REJECTED_S)
            except RequestError as error:
                if not engine.is_closed:
                    self._report(error.message)
                    await asyncio.sleep(REJECTED_S)

    async def _keep(self, lease_id: int) -> None:
        """Put the key again if that is necessary, and wait for its next change."""
        request = rpc_pb2.RangeRequest(key=self._key)
        found = await perform_with_retries(self._engine_provider, lambda: calls.range_page(request), self.timeout)
        item = found.first
        is_unchanged = KeyReference(self._key).mod_revision == (0 if item is None else item.mod_revision)
        if item is not None and item.lease == lease_id:
            self._own_leases = {lease_id}
            if self._last_error:
                log.warning("%r is registered again", self._key)
                self._last_error = ""
            if self._is_outdated and item.value != self._value:
                await self._put_if(is_unchanged, lease_id, self.timeout)
                return
        elif item is not None and not item.lease:
            self._report("a put has made the key permanent; change its value with update() of the registration")
        elif item is not None and item.lease not in self._own_leases:
            self._report("another client has replaced the key")
        else:
            self._report(self._last_error or "the key was deleted")
            self._own_leases.add(lease_id)
            await self._put_if(is_unchanged, lease_id, self.timeout)
            return
        async with watch_from(self._engine_provider, found.revision + 1, key=self._key) as events:
            await events.next()

    def _report(self, last_error: str) -> None:
        if last_error != self._last_error:
            log.warning("the registration of %r is lost: %s", self._key, last_error)
            self._last_error = last_error

    def _report_refusal(self, error: PermissionDenied) -> None:
        if error.message != self._last_error:
            log.error("the registration of %r is refused: %s", self._key, error)
            self._last_error = error.message


class AsyncRegistration:
    """A key that is present while a block runs. Create it with `AsyncClient.register`."""

    def __init__(self, engine_provider: EngineProvider, presence: Presence) -> None:
        self._engine_provider = engine_provider
        self._presence = presence

    async def update(self, value: Value, *, timeout: Duration | None = None) -> None:
        """Change the value, and keep the key's TTL. While the key is lost or belongs to a successor, nothing is written,
        and the new value appears when it is registered again.

        Raises:
            RequestError: the request failed. The client still uses the new value whenever it puts the key again.
        """
        await self._presence.update(value, timeout)

    async def __aenter__(self) -> Self:
        self._presence.enter_once()
        await self._presence.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await end_block(self._engine_provider, self._presence.stop)


class Registration:
    """A key that is present while a block runs. Create it with `Client.register`."""

    _client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(self, runner: Runner, presence: Presence) -> None:
        self._runner = runner
        self._presence = presence

    @with_docstring_of(AsyncRegistration.update)
    def update(self, value: Value, *, timeout: Duration | None = None) -> None:
        presence = self._presence
        self._runner.run(lambda _: presence.update(value, timeout), presence.timeout if timeout is None else timeout)

    def __enter__(self) -> Self:
        runner, presence = self._runner, self._presence
        presence.enter_once()
        if_interrupted(self, lambda: runner.run_if_open(lambda _: presence.abandon()))
        runner.run(lambda _: presence.start(), presence.timeout)
        return self

    @interrupt_safe_exit
    def __exit__(self, *_: object) -> None:
        self._runner.finish_quietly(lambda _: self._presence.stop(), self._presence.timeout)
