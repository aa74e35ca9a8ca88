"""A client of one member that survives only what etcd's Go client survives."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress
from typing import Any

from raftkv.client.transport.channel import CallEnded, Channel
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import method_at
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.host import Host
from tests.sim.minority.clients import RECONNECT_S

GO_CLIENT = (("client-api-version", "3.5"),)
REQUIRE_LEADER = (*GO_CLIENT, ("hasleader", "true"))
HEADERS = ((), GO_CLIENT, REQUIRE_LEADER)
DEADLINE_S = 10.0
WAIT_S = 60.0
"""Deadline of a call that waits for a lock or for the leadership."""
LEASE_TTL_S = 6
CALL_EVERY_S = 0.4


class Client:
    def __init__(self, cluster: Cluster, host: Host) -> None:
        self.is_ready = asyncio.Event()
        self._cluster = cluster
        self._host = host
        self._rng = cluster.rng
        self._now = cluster.network.time
        self._name = host.name.encode()
        self._written: list[bytes] = []

    async def run(self, is_over: asyncio.Event) -> None:
        """Work until the hiccups are over, and complete all calls. Raises a group of Violations."""
        self._channel = await Channel.connect(f"{self._host.address}:2379", None)
        lease = await self._ask(paths.LEASE_GRANT, TTL=LEASE_TTL_S)
        async with asyncio.TaskGroup() as streams:
            renewals = streams.create_task(self._renew(lease.ID))
            streams.create_task(self._watch(lease.header.revision + 1))
            async with asyncio.TaskGroup() as calls:
                calls.create_task(self._take_turn(paths.LOCK, lease.ID, is_over))
                calls.create_task(self._take_turn(paths.CAMPAIGN, lease.ID, is_over))
                self.is_ready.set()
                for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
                    calls.create_task(self._put(b"%d" % number) if self._rng.random() < 0.6 else self._get())
                    with suppress(TimeoutError):
                        await asyncio.wait_for(is_over.wait(), self._rng.uniform(0, 2 * CALL_EVERY_S))
            await self._put(b"last")
            renewals.cancel()

    def _broken(self, rule: str, what: object) -> Violation:
        return Violation(rule, f"{self._host.name} at {self._now():.2f} s: {what}")

    async def _ask(self, path: str, *, deadline_s: float = DEADLINE_S, **fields: Any) -> Any:
        method = method_at(path)
        request, metadata = method.request_type(**fields).SerializeToString(), self._rng.choice(HEADERS)
        try:
            return method.response_type.FromString(
                await self._channel.ask(path, request, deadline_s, metadata=metadata)
            )
        except CallEnded as error:
            raise self._broken("a hiccup fails no call", f"{method.name} {dict(metadata)}: {error}") from None

    async def _put(self, name: bytes) -> None:
        key = b"%s/%s" % (self._name, name)
        self._written.append(key)
        await self._ask(paths.PUT, key=key)
        self._cluster.checks.acknowledged.add(key)

    async def _get(self) -> None:
        expected = set(self._cluster.checks.acknowledged)
        found = await self._ask(paths.RANGE, key=b"\0", range_end=b"\0", keys_only=True)
        if missing := expected - {item.key for item in found.kvs}:
            raise self._broken("acknowledged writes stay", sorted(missing))

    async def _take_turn(self, path: str, lease: int, is_over: asyncio.Event) -> None:
        """The first client holds the lock or leads during the hiccups, and the others wait."""
        won = await self._ask(path, deadline_s=WAIT_S, name=path.encode(), lease=lease)
        await is_over.wait()
        if not (await self._ask(paths.DELETE_RANGE, key=won.key if path == paths.LOCK else won.leader.key)).deleted:
            raise self._broken("a hiccup ends no lock or campaign", path)

    async def _watch(self, revision: int) -> None:
        create = rpc_pb2.WatchCreateRequest(key=self._name + b"/", range_end=self._name + b"0", start_revision=revision)
        call, seen = self._channel.begin(paths.WATCH, metadata=self._rng.choice(HEADERS)), []
        call.send_message(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        try:
            while self._name + b"/last" not in seen:
                raw = await call.read()
                if raw is None or (response := rpc_pb2.WatchResponse.FromString(raw)).canceled:
                    raise self._broken("a hiccup ends no watch", "the member has canceled it")
                seen += [event.kv.key for event in response.events]
        except CallEnded as error:
            raise self._broken("a hiccup ends no watch", error) from None
        if sorted(seen) != sorted(self._written):
            raise self._broken("a watch reports each write once", seen)

    async def _renew(self, lease: int) -> None:
        """Go's client opens another stream after an error, and gives the lease up after a TTL without a response."""
        try:
            async with asyncio.timeout(LEASE_TTL_S) as limit:
                await asyncio.sleep(self._rng.uniform(0, LEASE_TTL_S / 3))
                while True:
                    with suppress(CallEnded):
                        await self._renew_on_one_stream(lease, limit)
                    await asyncio.sleep(RECONNECT_S)
        except TimeoutError:
            raise self._broken("a hiccup ends no lease", "no response for a whole TTL") from None

    async def _renew_on_one_stream(self, lease: int, limit: asyncio.Timeout) -> None:
        call = self._channel.begin(paths.LEASE_KEEP_ALIVE, metadata=REQUIRE_LEADER)
        while call.end is None:
            call.send_message(rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString())
            if (raw := await call.read()) is None:
                return
            if rpc_pb2.LeaseKeepAliveResponse.FromString(raw).TTL <= 0:
                raise self._broken("a hiccup ends no lease", "it has expired")
            limit.reschedule(self._now() + LEASE_TTL_S)
            await asyncio.sleep(LEASE_TTL_S / 3)
