"""Clients of etcd's API, and the times within which the healthy members must serve them."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Coroutine
from contextlib import closing, suppress
from typing import Any

from raftkv.errors import PeerError, RequestError
from raftkv.net.grpc_messages import GO_CLIENT_HEADER
from raftkv.net.grpc_status import request_headers
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import method_at
from raftkv.transport.dialing import DIAL_WAIT_S, _connect, _Dialed, dial
from raftkv.transport.peer_calls import call_method
from raftkv.transport.peer_stream import PeerStream
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.host import Host
from tests.sim.infrastructure.network import HostProcess
from tests.sim.minority.hardware import CLIENTS

REQUEST_S = 0.5
"""Time in which a request to a healthy member must succeed. The fault of a follower or a spare does not extend it."""
FAILOVER_S = 1.0
"""Further time after the leader's process has ended or stopped."""
HANDOVER_S = 3.0
"""Further time after any other fault of the leader has begun, because the members must measure it first."""
LEAVE_S = 6.0
"""Time in which a member that is cut off must end its watches."""
LEASE_TTL_S = 6
RETRY_S = 0.1
RECONNECT_S = 0.5
"""etcd's client waits for this time before it opens another stream for renewals."""
PING_S = 1.0
WRITE_EVERY_S = 0.25


async def dial_as_go_client(host: Host, path: str, *metadata: tuple[str, str]) -> PeerStream:
    dialed = _Dialed(
        request_headers(host.address, path, is_secure=False, metadata=((GO_CLIENT_HEADER, "3.5"), *metadata))
    )
    try:
        await _connect(dialed, host.address, 2379, None, DIAL_WAIT_S)
    except OSError as error:
        raise PeerError(str(error)) from None
    return dialed.stream


class Clients:
    """Attributes:
    healthy: the hosts that must serve.
    frozen: hosts whose process does not run at all. It cannot refuse anything, so clients detect it with pings.
    narrow: hosts with a narrow link whose first burst is still to come.
    """

    def __init__(self, cluster: Cluster, healthy: list[Host], value_bytes: int) -> None:
        self.healthy = healthy
        self.frozen: set[Host] = set()
        self.narrow: set[Host] = set()
        self._cluster = cluster
        self._rng = cluster.rng
        self._now = cluster.network.time
        self._value = bytes(value_bytes)
        self._process = HostProcess(CLIENTS)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._numbers = itertools.count()
        self._excused_until = 0.0
        self._lives_until: dict[bytes, float] = {}

    def excuse(self, seconds: float) -> None:
        """Let requests wait for a new leader."""
        self._excused_until = max(self._excused_until, self._now() + seconds)

    def _excuse_first_burst(self) -> None:
        """No member can know that the leader's link is narrow as long as it carries the load.

        In seed 227, the leader receives at 100 kbit/s, and uses three quarters of that for five seconds. A burst of a
        quarter of a second then exceeds the link, and delays a read by more than `REQUEST_S`. Followers object only
        after two election timeouts of late messages (`leader_link`), because a hiccup looks the same until then. To
        notice it before, they would have to fill the links of healthy leaders with probes. `docs/limits.md` states
        this limit. Only one burst is excused, and only at a leader with such a link.
        """
        if (leader := self._cluster.leader()) in self.narrow:
            self.narrow.remove(leader)
            self.excuse(FAILOVER_S)

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run `work` until `stop`. If it fails, the run fails."""
        task = self._process.run(self._cluster.network.create_task, work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        checks = self._cluster.checks
        if not task.cancelled():
            error = task.exception()
            checks.violation = checks.violation or error

    def start(self) -> None:
        self.spawn(self._keep_writing())
        self.spawn(self._keep_checking_ttls())
        for host in self._cluster.hosts:
            self.spawn(self._hold_lease(host))

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def ask(self, host: Host, path: str, **fields: Any) -> Any:
        method = method_at(path)
        return await call_method(f"{host.address}:2379", method, method.request_type(**fields), timeout_s=5.0)

    async def demand(self, path: str, *, at: Host | None = None, within_s: float = REQUEST_S, **fields: Any) -> Any:
        """Repeat a request at one healthy member until it succeeds. Raises Violation if that takes too long."""
        host, began, errors = at or self._rng.choice(self.healthy), self._now(), ["no response"]

        async def repeat() -> Any:
            while True:
                try:
                    return await self.ask(host, path, **fields)
                except (RequestError, PeerError) as error:
                    errors.append(str(error))
                    await asyncio.sleep(RETRY_S)

        asking = self.spawn(repeat())
        while (left_s := max(began, self._excused_until) + within_s - self._now()) > 0:
            await asyncio.wait([asking], timeout=left_s)
            if asking.done():
                return asking.result()
            if began > self._excused_until:
                self._excuse_first_burst()
        what = f"{method_at(path).name} at {host.name}, from {began:.2f} to {self._now():.2f} s: {errors[-1]}"
        raise Violation("healthy members serve in time", what)

    # Writes and reads

    async def _keep_writing(self) -> None:
        while True:
            self.spawn(self._write_and_read())
            await asyncio.sleep(self._rng.uniform(0, 2 * WRITE_EVERY_S))

    async def _write_and_read(self) -> None:
        key = b"put %d" % next(self._numbers)
        await self.demand(paths.PUT, key=key, value=self._value)
        self._cluster.checks.acknowledged.add(key)
        if not (await self.demand(paths.RANGE, key=key, count_only=True)).count:
            raise Violation("acknowledged writes stay", f"{key} is missing")

    async def leave_watch(self, host: Host) -> None:
        """Watch as a lock of etcd's client does, without requiring a leader. Only an error moves it to another member."""
        request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"lock"))
        with suppress(PeerError), closing(await dial(f"{host.address}:2379", paths.WATCH)) as stream:
            stream.send(request.SerializeToString())
            await asyncio.wait([stream.ended], timeout=LEAVE_S)
            if not stream.ended.done():
                raise Violation("a member that is cut off ends its watches", f"{host.name} at {self._now():.2f} s")

    # Keys with a TTL

    async def _keep_checking_ttls(self) -> None:
        await self._put_with_ttl(self.healthy[0], 3600)
        while True:
            anywhere = self._rng.choice([*self._cluster.hosts, *self._cluster.clones])
            self.spawn(self._put_with_ttl(anywhere, self._rng.choice((3, 3600))))
            await asyncio.sleep(self._rng.uniform(0.5, 2.0))
            await self.check_ttls()

    async def _put_with_ttl(self, host: Host, ttl_s: int) -> None:
        key, began = b"ttl/%d of %d s from %s" % (next(self._numbers), ttl_s, host.address.encode()), self._now()
        with suppress(RequestError, PeerError):  # A sick member need not serve, but what it acknowledges counts.
            lease = await self.ask(host, paths.LEASE_GRANT, TTL=ttl_s, countsStops=True)
            await self.ask(host, paths.PUT, key=key, lease=lease.ID)
            self._lives_until[key] = began + ttl_s

    async def check_ttls(self) -> None:
        expected = dict(self._lives_until)
        found = {item.key for item in (await self.demand(paths.RANGE, key=b"ttl/", range_end=b"ttl0")).kvs}
        if gone := [key for key, until in expected.items() if key not in found and self._now() < until]:
            raise Violation("no TTL ends early", f"{gone} at {self._now():.2f} s")

    # Leases

    async def _hold_lease(self, first: Host) -> None:
        """Renew a lease as etcd's client does: it changes the member only when its stream ends, and gives the lease up
        after a TTL without a response.
        """
        lease = await self.demand(paths.LEASE_GRANT, TTL=LEASE_TTL_S)
        key, hosts = b"ttl/renewed at %s" % first.name.encode(), self._cluster.hosts
        await self.demand(paths.PUT, key=key, lease=lease.ID)
        self._lives_until[key] = math.inf
        try:
            async with asyncio.timeout(LEASE_TTL_S) as limit:
                for host in itertools.islice(itertools.cycle(hosts), hosts.index(first), None):
                    if host.node is not None and host not in self.frozen:  # gRPC uses only connections that work.
                        await self._renew_at(host, lease.ID, limit)
                    await asyncio.sleep(0.001)
        except TimeoutError:
            raise Violation("renewed leases live", f"no response from {host.name} at {self._now():.2f} s") from None

    async def _renew_at(self, host: Host, lease_id: int, limit: asyncio.Timeout) -> None:
        try:
            with closing(await dial_as_go_client(host, paths.LEASE_KEEP_ALIVE)) as stream:
                while True:
                    stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                    if rpc_pb2.LeaseKeepAliveResponse.FromString(await self._response(host, stream)).TTL <= 0:
                        raise Violation("renewed leases live", f"expired at {host.name} at {self._now():.2f} s")
                    limit.reschedule(self._now() + LEASE_TTL_S)
                    await asyncio.wait([stream.ended], timeout=LEASE_TTL_S / 3)
        except PeerError as error:
            self._cluster.say(f"a lease's client leaves {host.name}: {error}")
            await asyncio.sleep(RECONNECT_S)

    async def _response(self, host: Host, stream: PeerStream) -> bytes:
        while True:
            try:
                async with asyncio.timeout(PING_S):
                    return await stream.receive()
            except TimeoutError:
                if host in self.frozen or host.program is None:
                    stream.close("no response to a ping")
                else:
                    stream.ping()  # A host that has restarted answers with a reset.
