"""Runs the rows on a node."""

from __future__ import annotations

import asyncio
import gc
import random
import statistics
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

import raftkv
import raftkv.aio
from benchmarks.harness.systems import running
from benchmarks.interfaces import commands, json_routes, python_coordination, python_jobs, python_keys
from benchmarks.interfaces.trial import TTL_S, Cost, Node, Options, Row, Trial
from raftkv.client.threads.forwarding import finished
from raftkv.pb.job_keys import SCHEDULE_PREFIXES

ROWS: Final = [
    row for module in (python_keys, python_coordination, python_jobs, commands, json_routes) for row in module.rows
]
TIMEOUT_S: Final = 60


@contextmanager
def node_of(size: int) -> Iterator[Node]:
    """Run a cluster of one node. More members would multiply the cost of every write alike."""
    with running("raftkv", nodes=1) as cluster:
        ((name, endpoint),) = cluster.endpoints.items()
        with raftkv.connect(endpoint, timeout=TIMEOUT_S) as kv:
            kv.put_many({f"standing/{number}": bytes(100) for number in range(size)})
            leases = [kv.lease(TTL_S, renew=False).id for _ in range(size)]
            yield Node(size, endpoint, cluster.pid(name), kv, leases)


def measure(row: Row, node: Node, seed: int) -> Cost:
    """Return the cost of a row's cheapest round with the median of the wall times, and remove its keys and history."""
    options = Options.drawn(random.Random(f"{seed} {row.neighbour.feature if row.neighbour else row.feature}"))
    trial = Trial(node, options, random.Random(f"{seed} {row.feature} {row.interface}"))
    gc.collect()
    _run(row, trial)
    for prefix in trial.prefix, *SCHEDULE_PREFIXES:
        node.kv.delete(prefix=prefix)
    node.kv.compact(node.kv.put("standing/0", bytes(100)).revision, physical=True)
    cheapest = min(trial.costs, key=lambda cost: cost.cpu_us)
    return cheapest._replace(wall_us=statistics.median(cost.wall_us for cost in trial.costs))


def _run(row: Row, trial: Trial) -> None:
    match row.interface:
        case "blocking":
            with raftkv.connect(trial.node.endpoint, timeout=TIMEOUT_S) as kv:
                finished(row.run(trial, kv))
        case "asyncio":
            asyncio.run(_run_async(row, trial))
        case "command":
            row.run(trial, commands.Shell(trial))
        case "json":
            with closing(json_routes.Gateway(trial.node.endpoint)) as gateway:
                row.run(trial, gateway)


async def _run_async(row: Row, trial: Trial) -> None:
    async with raftkv.aio.connect(trial.node.endpoint, timeout=TIMEOUT_S) as kv:
        await row.run(trial, kv)
