"""Requests the status of all nodes continuously, and records each new leader with its term."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from dataclasses import dataclass

from raftkv.client.transport.channel import Channel
from raftkv.lab.cluster.access import metadata
from raftkv.net.client_tls import ClientTls
from raftkv.net.grpc_status import CallEnded, NotConnected
from raftkv.pb import paths, rpc_pb2

PERIOD_S = 0.02
DEADLINE_S = 0.3


@dataclass(frozen=True, kw_only=True)
class LeaderReport:
    """The first status that shows a node as the leader of a new term. ``at`` is the monotonic time of its arrival."""

    at: float
    leader: str
    term: int


class LeaderTracker:
    """Requests the status of all nodes continuously, until the tracker is closed."""

    def __init__(
        self, endpoints: Mapping[str, str], tls: ClientTls | None = None, *, period_s: float = PERIOD_S
    ) -> None:
        self._period_s = period_s
        self._work = [asyncio.create_task(self._ask(name, at, tls)) for name, at in endpoints.items()]
        self._terms: dict[str, int] = {}
        self.reports: list[LeaderReport] = []

    @property
    def term(self) -> int:
        """The highest term that any node has reported."""
        return max(self._terms.values(), default=0)

    def led_since(self, moment: float) -> list[LeaderReport]:
        """Return the leaders that were first seen after the time ``moment``."""
        return [report for report in self.reports if report.at >= moment]

    def leader_at(self, moment: float) -> str:
        """Return the leader of the highest term until `moment`, allowing for a late status; empty if none was seen."""
        seen = [report for report in self.reports if report.at <= moment + self._period_s + DEADLINE_S]
        return max(seen, key=lambda report: report.term).leader if seen else ""

    async def close(self) -> None:
        for task in self._work:
            task.cancel()
        await asyncio.gather(*self._work, return_exceptions=True)

    async def _ask(self, name: str, endpoint: str, tls: ClientTls | None) -> None:
        channel: Channel | None = None
        try:
            while True:
                await asyncio.sleep(self._period_s)
                try:
                    if channel is None or not channel.is_open:
                        async with asyncio.timeout(DEADLINE_S):
                            channel = await Channel.connect(endpoint, tls)
                    message = await channel.ask(paths.STATUS, b"", DEADLINE_S, metadata=metadata())
                except (NotConnected, CallEnded, TimeoutError):
                    # A node that does not answer is ignored, because only the clients of `canary.py` measure outages.
                    continue
                self._note(name, rpc_pb2.StatusResponse.FromString(message))
        finally:
            if channel is not None:
                await channel.close()

    def _note(self, name: str, answer: rpc_pb2.StatusResponse) -> None:
        self._terms[name] = answer.raftTerm
        leads = answer.leader != 0 and answer.leader == answer.header.member_id
        if leads and not any(report.term == answer.raftTerm for report in self.reports):
            self.reports.append(LeaderReport(at=time.monotonic(), leader=name, term=answer.raftTerm))
