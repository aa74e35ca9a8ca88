"""Runs a test as the script of a simulated cluster, in virtual time and with the invariants of tier three."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from tests.sim.infrastructure.cluster import Cluster, Layout
from tests.sim.infrastructure.host import Host
from tests.sim.infrastructure.run import Run

THREE = Layout(3, 3)
PAIR = Layout(2, 2, has_tie_breaker=True)


def simulate(script: Callable[[Cluster], Awaitable[None]], layout: Layout = THREE, seed: int = 0) -> str:
    """Run `script` on a cluster that has just become whole, and has no other clients. Returns the nodes' log."""

    class Scripted(Run):
        layouts = (layout,)

        async def _script(self) -> None:
            self._cluster.is_writing = False
            await self._start()
            await script(self._cluster)

    trace: list[str] = []
    try:
        Scripted(seed, trace=trace).run()
    except Exception as error:
        error.add_note("\n".join(trace[-40:]))
        raise
    return "\n".join(trace)


def by_id(cluster: Cluster) -> list[Host]:
    """Return the hosts in the order of their member IDs. Each opens the streams to those after it."""
    return sorted(cluster.hosts, key=lambda host: host.node.raft.node_id)


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - a run that is stuck fails
        await asyncio.sleep(0.05)
