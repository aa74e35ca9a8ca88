"""A service that uses etcd's Go client 3.5: it registers under a lease, watches its settings, and rarely gets or puts.

Source: clientv3's lease.go and watch.go.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress
from typing import Final

from benchmarks.fleet.go_channel import GoChannel
from benchmarks.fleet.marks import CONFIG, CONFIG_END, TTL_S, Sightings
from benchmarks.fleet.tls_connection import Stream
from raftkv.errors import Code
from raftkv.net.grpc_status import CallEnded
from raftkv.pb import paths, rpc_pb2

RENEWAL_TICK_S: Final = 0.5
"""The Go client looks for due renewals this often, and waits as long before it replaces their stream."""
FIRST_RENEWAL_S: Final = 6.0
WATCH_RETRY_S_MAX: Final = 0.1
RESTART_S: Final = 1.0
"""The service's own pause before it registers or watches again."""
CALL_INTERVAL_S: Final = 30.0


class Registration:
    """A key under a lease. The client gives the lease up by its own clock, a TTL after the last response.

    Attributes:
        renewed_at: the time of the last response for the current lease, or 0.
    """

    def __init__(self, channel: GoChannel, key: bytes) -> None:
        self.renewed_at = 0.0
        self.losses = 0
        self._channel = channel
        self._key = key
        self._lease = 0
        self._due = 0.0
        self._deadline = 0.0
        self._is_granted = asyncio.Event()
        self._has_expired = asyncio.Event()

    async def register(self) -> None:
        while True:
            with suppress(CallEnded):
                lease = (await self._channel.call(paths.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=TTL_S))).ID
                await self._channel.call(paths.PUT, rpc_pb2.PutRequest(key=self._key, value=b"up", lease=lease))
                await self._hold(lease)
            await asyncio.sleep(RESTART_S)

    async def _hold(self, lease: int) -> None:
        self._lease = lease
        self._due = 0.0
        self._deadline = time.monotonic() + FIRST_RENEWAL_S
        self._is_granted.set()
        self._has_expired.clear()
        while not self._has_expired.is_set() and time.monotonic() < self._deadline:
            late_s = random.random()  # The Go client checks its deadlines once a second.
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_expired.wait(), self._deadline - time.monotonic() + late_s)
        self.losses += 1
        self._lease = 0
        self.renewed_at = 0.0

    async def renew(self) -> None:
        await self._is_granted.wait()
        while True:
            stream = await self._channel.open_stream(paths.LEASE_KEEP_ALIVE, self._on_response)
            self._tick(stream)
            await stream.ended
            await _log_in_again(self._channel, RENEWAL_TICK_S)

    def _tick(self, stream: Stream) -> None:
        if stream.ended.done():
            return
        wait_s = self._due - time.monotonic()
        if self._lease and wait_s < 0:
            stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=self._lease).SerializeToString())
        ticks = max(1, wait_s // RENEWAL_TICK_S + 1)  # Skips the ticks at which nothing is due.
        asyncio.get_running_loop().call_later(ticks * RENEWAL_TICK_S, self._tick, stream)

    def _on_response(self, message: bytes) -> None:
        response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
        if response.ID != self._lease:
            return
        if response.TTL <= 0:
            self._has_expired.set()
            return
        # Services that have run for long renew at unrelated times, although these have started together.
        share = 1.0 if self.renewed_at or self.losses else random.random()
        self.renewed_at = time.monotonic()
        self._due = self.renewed_at + share * response.TTL / 3
        self._deadline = self.renewed_at + response.TTL


class ConfigWatch:
    """A watch that resumes after its last event, or at the revision of its creation.

    Args:
        created_at: the watch behaves as if it had been created at this revision, and had been up to date since.
    """

    def __init__(self, channel: GoChannel, errors: Counter[str], created_at: int) -> None:
        self.sightings = Sightings()
        self.was_created = False
        self._channel = channel
        self._errors = errors
        self._revision = created_at
        self._stream: Stream

    async def run(self) -> None:
        retry_s = 0.001
        while True:
            self._stream = await self._channel.open_stream(paths.WATCH, self._on_response)
            revision = self._revision if self.was_created else 0
            create = rpc_pb2.WatchCreateRequest(key=CONFIG, range_end=CONFIG_END, start_revision=revision)
            self._stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
            end = await self._stream.ended
            retry_s = min(WATCH_RETRY_S_MAX, 1.25 * retry_s)
            if end.code in (Code.UNAVAILABLE, Code.INTERNAL):
                await _log_in_again(self._channel, retry_s)
            else:
                self._errors[f"watch: {end.message}"] += 1
                await _log_in_again(self._channel, RESTART_S)

    def _on_response(self, message: bytes) -> None:
        response = rpc_pb2.WatchResponse.FromString(message)
        if response.canceled:
            self._errors[f"watch cancelled: {response.cancel_reason}"] += 1
            self._stream.cancel()
        elif response.created:
            self.was_created = True
        for event in response.events:
            self._revision = event.kv.mod_revision + 1
            self.sightings.add(event.kv.value)


async def _log_in_again(channel: GoChannel, pause_s: float) -> None:
    while True:
        await asyncio.sleep(pause_s)
        with suppress(CallEnded):
            await channel.log_in()
            return


class Service:
    """One client. Its first streams use the token that its channel already has.

    Args:
        errors: counts the errors that the Go client would report to the service, by their text.
        started_at: the revision at which the service seems to have started.
    """

    def __init__(self, number: int, channel: GoChannel, errors: Counter[str], started_at: int) -> None:
        self._key = b"shop/up/%d" % number
        self._errors = errors
        self.channel = channel
        self.registration = Registration(channel, self._key)
        self.watch = ConfigWatch(channel, errors, started_at)

    @property
    def is_up(self) -> bool:
        return bool(self.registration.renewed_at) and self.watch.was_created and self.channel.is_fully_connected

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for work in (self.channel.run, self.registration.register, self.registration.renew, self.watch.run):
                tasks.create_task(work())
            await self._call_rarely()

    async def _call_rarely(self) -> None:
        while True:
            await asyncio.sleep(random.expovariate(1 / CALL_INTERVAL_S))
            try:
                if random.random() < 0.7:
                    await self.channel.call(paths.RANGE, rpc_pb2.RangeRequest(key=self._key))
                else:
                    await self.channel.call(paths.PUT, rpc_pb2.PutRequest(key=self._key + b"/load", value=bytes(100)))
            except CallEnded as error:
                self._errors[f"call: {error}"] += 1
