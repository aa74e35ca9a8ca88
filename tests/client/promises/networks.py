"""The steps of a generated program while its network goes bad. The store is healthy, so no call may fail."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack

import raftkv
import raftkv.aio
from raftkv.client.threads.forwarding import settled
from tests.client.bad_network import no_name_server, relays_to

TROUBLES = ("no name server", "narrow", "refused", "distant", "preface-only")
VALUE_BYTES = 1_000_000
COPIED = "a large value travelled more than once"


class BadNetwork:
    """A client with a lock and a mirror behind a `Network`, and another client next to the store."""

    def __init__(self, seed, random, endpoints, slack_s, *, is_async):
        self.random, self.is_async, self.timeout = random, is_async, 5 + slack_s
        self.prefix = f"far/{seed}/"
        self.all_endpoints = endpoints
        self.servers = random.sample(endpoints, random.choice([1, len(endpoints)]))
        self.troubles = {TROUBLES[seed % len(TROUBLES)], *random.sample(TROUBLES[::2], random.randrange(2))}
        self.large_call = random.choice(["get", "get", "put", "mirror"])
        self.round_trip_s, self.bytes_per_s = random.uniform(0.8, 1.5), random.uniform(250_000, 400_000)

    def __str__(self):
        large = f", a large {self.large_call}" if "narrow" in self.troubles else ""
        return f"{len(self.servers)} endpoints: {', '.join(sorted(self.troubles))}{large}"

    async def run(self):
        """Return the faults that a busy host could also cause. Others are exceptions."""
        connect = raftkv.aio.connect if self.is_async else raftkv.connect
        with relays_to(self.servers) as self.network, ExitStack() as troubles:
            self.near = connect(self.all_endpoints, timeout=self.timeout)
            self.kv = connect(self.network.endpoints, timeout=self.timeout)
            try:
                return await self.work(troubles)
            finally:
                self.network.round_trip_s, self.network.bytes_per_s = 0, None
                await settled(self.kv.close())
                await settled(self.near.close())

    async def work(self, troubles):
        lock = self.kv.lock(f"{self.prefix}lock", ttl=round(self.timeout))
        await settled(lock.acquire())
        self.mirror = await settled(self.kv.mirror(f"{self.prefix}seen/", codec="bytes"))
        await self.change(b"first")

        if "no name server" in self.troubles:
            troubles.enter_context(no_name_server())
        self.network.new_connections = min({"refused", "preface-only"} & self.troubles, default="served")
        faults = await (self.carry_large_value() if "narrow" in self.troubles else self.call_slowly())

        await self.change(b"last")
        lock.require()
        await settled(lock.release())
        return faults

    async def call_slowly(self):
        self.network.round_trip_s = self.round_trip_s
        for _ in range(2):
            await settled(self.kv.put(f"{self.prefix}small", ""))
            self.network.round_trip_s *= "distant" in self.troubles
        return []

    async def carry_large_value(self):
        key, value = f"{self.prefix}large", self.random.randbytes(VALUE_BYTES)
        await settled(self.near.put(key, value))
        self.network.bytes_per_s, before = self.bytes_per_s, self.network.byte_count
        if self.large_call == "get":
            assert (await settled(self.kv.require(key))).value == value
        elif self.large_call == "put":
            await settled(self.kv.put(key, value))
        else:
            await self.change(value)
        return [COPIED] if self.network.byte_count - before > 1.2 * VALUE_BYTES else []

    async def change(self, value):
        """Wait until the mirror has a new value. Meanwhile, its age must not hide that it lacks the value."""
        await settled(self.near.put(f"{self.prefix}seen/key", value))
        written_at = time.monotonic()
        while True:
            waited_s = time.monotonic() - written_at
            age = self.mirror.age
            if self.mirror.get("key") == value:
                return
            assert age >= waited_s, f"the mirror's age is {age:.1f} s, but it is {waited_s:.1f} s behind"
            assert waited_s < 2 * self.timeout, "the mirror does not get a change"
            await settled((asyncio if self.is_async else time).sleep(0.05))
