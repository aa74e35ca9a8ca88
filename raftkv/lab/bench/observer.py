"""Polls the servers during a benchmark: their versions, their leader, and the size and limit of their databases."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextlib import suppress
from dataclasses import replace
from typing import Final

from raftkv.client.operation import MEMBERS, STATUS, Operation
from raftkv.errors import RequestError
from raftkv.lab.bench.result import LeaderChange, Server
from raftkv.lab.bench.target import Metrics, Target
from raftkv.lab.errors import LabError
from raftkv.pb import rpc_pb2
from raftkv.system.daemon_call import DaemonCall

POLL_INTERVAL_S: Final = 0.25
STRAGGLER_S: Final = 1.0
"""Time to wait for the other endpoints when one has reported its limit. They might be down."""
SCRAPE_INTERVAL_S: Final = 30.0
"""Time between scrapes if the user may not ask for the status. One in every second would show in the p99."""
DEFAULT_QUOTA_BYTES: Final = 2 << 30
LEADER_CHANGES_MAX: Final = 1000
"""Earlier ones are dropped."""
_GROWTH_SHARE: Final = 0.05
"""The limit is read again after this growth, because raftkv's depends on the share of the index in the data."""


class Probe:
    """Asks one endpoint.

    Attributes:
        status: its last answer.
        limit_bytes: the size at which it refuses writes; 0: unknown.
    """

    def __init__(self, target: Target, endpoint: str) -> None:
        self.endpoint = endpoint
        self.status = rpc_pb2.StatusResponse()
        self.limit_bytes = 0
        self._may_ask_status = True
        self._scrape_due_at = 0.0
        self._target = replace(target, endpoints=(endpoint,), namespace=None)
        self._kv = self._target.client()
        self._limit_holds_below_bytes = 0.0

    @property
    def is_connected(self) -> bool:
        return bool(self._kv._sender.engine().address)

    async def refresh(self) -> None:
        """Update the attributes. They stay as they are while the server is down."""
        with suppress(RequestError):
            self.status = await self._status()
            size_bytes = self.status.dbSizeInUse
            if size_bytes >= self._limit_holds_below_bytes:
                # etcd 3.5 has its quota only in this metric. raftkv's value also considers memory and disks.
                scraped_bytes = (await self._metrics()).number("etcd_server_quota_backend_bytes")
                self.limit_bytes = scraped_bytes or self.limit_bytes or max(0, self.status.dbSizeQuota)
                self._limit_holds_below_bytes = size_bytes + _GROWTH_SHARE * (self.limit_bytes or DEFAULT_QUOTA_BYTES)

    async def might_halve_history(self) -> bool:
        return self.status.raftkvHistory == "short"

    async def aclose(self) -> None:
        await self._kv.close()

    async def _status(self) -> rpc_pb2.StatusResponse:
        if self._may_ask_status:
            try:
                return await self._kv._sender.send(Operation(STATUS, b"", lambda response: response), None)
            except RequestError as error:  # Some releases of etcd answer only root.
                if "permission denied" not in error.message:
                    raise
                self._may_ask_status = False
        return await self._status_from_metrics()

    async def _status_from_metrics(self) -> rpc_pb2.StatusResponse:
        """Only the leader itself names the leader in this way."""
        header = await self._kv._sender.send(Operation(MEMBERS, b"", lambda response: response.header), None)
        if header.raft_term == self.status.raftTerm and time.monotonic() < self._scrape_due_at:
            return self.status
        metrics = await self._metrics()
        is_electing = metrics.label("etcd_server_version") and not metrics.number("etcd_server_has_leader")
        self._scrape_due_at = time.monotonic() + (0 if is_electing else SCRAPE_INTERVAL_S)
        return rpc_pb2.StatusResponse(
            header=header,
            raftTerm=header.raft_term,
            leader=header.member_id if metrics.number("etcd_server_is_leader") else 0,
            version=metrics.label("etcd_server_version"),
            dbSizeInUse=metrics.number("etcd_mvcc_db_total_size_in_use_in_bytes"),
        )

    async def _metrics(self) -> Metrics:
        reading = DaemonCall(lambda: self._target.read_metrics(self.endpoint), name="raftkv-metrics")
        try:
            return await asyncio.wrap_future(reading.start())
        except LabError:  # The port can serve only gRPC.
            return Metrics()


class Observer:
    """Combines the answers of all endpoints. `names` has the names of the members by their IDs."""

    def __init__(self, target: Target, names: dict[int, str]) -> None:
        self.leader_changes: deque[LeaderChange] = deque(maxlen=LEADER_CHANGES_MAX)
        self._probes = [Probe(target, endpoint) for endpoint in target.endpoints]
        self._names = names
        self._term = 0

    @property
    def size_bytes(self) -> int:
        return max(probe.status.dbSizeInUse for probe in self._probes)

    @property
    def limit_bytes(self) -> int:
        return min((probe.limit_bytes for probe in self._probes if probe.limit_bytes), default=DEFAULT_QUOTA_BYTES)

    @property
    def knows_limit(self) -> bool:
        return any(probe.limit_bytes for probe in self._probes)

    @property
    def histories(self) -> set[str]:
        """The compaction policies of all endpoints that have answered. etcd and raftkv 0.9 report an empty string.

        With "kept", a server does not compact to gain space. With "limited", it compacts when it is almost full. With
        "short", it also halves its history as the database grows. See `History` in `raftkv.server.space.plan`.
        """
        return {probe.status.raftkvHistory for probe in self._probes if probe.status.version}

    @property
    def retained_revisions(self) -> int:
        """The retention of `--auto-compaction-mode revision`; 0 if no endpoint reports one."""
        return max(probe.status.raftkvRetainedRevisions for probe in self._probes)

    @property
    def makes_room(self) -> bool:
        """Whether all endpoints that have answered drop their oldest history only when they are almost full."""
        return self.histories == {"limited"}

    def connected_endpoints(self) -> frozenset[str]:
        return frozenset(probe.endpoint for probe in self._probes if probe.is_connected)

    def servers(self) -> list[Server]:
        return [
            Server(probe.endpoint, self._name_of(probe.status.header.member_id), _version_of(probe.status))
            for probe in self._probes
        ]

    async def might_halve_history(self) -> bool:
        return any(await asyncio.gather(*(probe.might_halve_history() for probe in self._probes)))

    async def refresh(self) -> None:
        """Ask all endpoints. A later call skips those without a connection, so that a hung one delays only the first."""
        probes = [probe for probe in self._probes if probe.is_connected] or self._probes
        async with asyncio.TaskGroup() as group:
            pending = {group.create_task(probe.refresh()) for probe in probes}
            while pending and (len(pending) == len(probes) or not self.knows_limit):
                _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if pending:
                await asyncio.wait(pending, timeout=STRAGGLER_S)
            for task in pending:
                task.cancel()
        self._term = max(probe.status.raftTerm for probe in self._probes)

    async def follow(self) -> None:
        """Poll until this task is cancelled. The times of leader changes count from now."""
        await asyncio.gather(*(self._follow(probe, time.monotonic()) for probe in self._probes))

    async def aclose(self) -> None:
        await asyncio.gather(*(probe.aclose() for probe in self._probes))

    async def _follow(self, probe: Probe, started_at: float) -> None:
        while True:
            await probe.refresh()
            if probe.status.leader and probe.status.raftTerm > self._term:
                self._term = probe.status.raftTerm
                at_s = round(time.monotonic() - started_at, 2)
                self.leader_changes.append(LeaderChange(at_s, self._name_of(probe.status.leader)))
            await asyncio.sleep(POLL_INTERVAL_S)

    def _name_of(self, member: int) -> str:
        return self._names.get(member) or (f"{member:x}" if member else "")


def _version_of(status: rpc_pb2.StatusResponse) -> str:
    if status.raftkvVersion:
        return f"raftkv {status.raftkvVersion}"
    return f"etcd {status.version}" if status.version else ""
