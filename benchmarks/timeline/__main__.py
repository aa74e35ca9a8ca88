"""Show where a single request spends its time, in one table for all nodes, from timestamps that the nodes record.

One caller sends one request after the other to the leader, with a pause in between. Each row of the table is a step
that at least half of the requests have, with its median time since the caller sent the request. Recording takes about 1
µs per step (`benchmarks.timeline.traced_node`).
"""

from __future__ import annotations

import json
import os
import signal
import statistics
import sys
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from typing import Any, Final

import click

from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import QUOTA_BYTES, note
from benchmarks.loads.h2load import request_of
from benchmarks.timeline.traced_node import MARK, Step
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from raftkv.net.blocking_channel import Channel
from raftkv.pb import paths, rpc_pb2
from tests.rigs.scratch import scratch_directory

OPERATIONS: Final = ("put", "get", "event")
WARM_UP_REQUESTS: Final = 50
WAIT_S: Final = 30.0
LEGEND: Final = """\
The caller is a minimal gRPC client that makes unary calls. docs/architecture.md explains the steps of a request.
Times are medians in microseconds since the caller sent the request; +µs is the time since the same node's previous step.
Each row has its own median, so steps that are close together can appear in another order than they ran.
Between "runs the core" and "core done", a node passes new messages and requests to its Raft algorithm, and sends or
saves the results. "encodes a record", "writes and syncs" and "synced" are steps of the thread that writes the log.
All others run on the event loop, including "applies" and "reads the state"."""
EXPLANATIONS: Final = {
    "put": "The leader sends the entry to both followers, applies it when a quorum has synced it, and responds.",
    "get": "The leader sends a heartbeat to one follower, whose response confirms the leadership. It then reads its state.",
    "event": "The leader applies the put, responds to it, and sends the event to the watcher.",
}


@dataclass(frozen=True, kw_only=True)
class Row:
    """One step of a request, with its process, its description, and the median time since the caller sent the request,
    in microseconds.
    """

    us: float
    process: str
    step: str


Span = tuple[int, int]
"""The time at which a request was sent, and the time at which its response or event arrived, by `time.monotonic_ns`."""


def timeline(spans: Sequence[Span], steps: dict[str, Sequence[Step]]) -> list[Row]:
    """Return the steps that at least half of the requests have, in the order of their median times.

    Args:
        spans: start and end of each request. Requests do not overlap.
        steps: the recorded steps of each process, in order.
    """
    found: dict[tuple[str, str, int], list[int]] = {}
    for process, recorded in steps.items():
        times = [at for at, _ in recorded]
        for sent, arrived in spans:
            counts: Counter[str] = Counter()
            for at, step in recorded[bisect_left(times, sent) : bisect_left(times, arrived)]:
                found.setdefault((process, step, counts[step]), []).append(at - sent)
                counts[step] += 1
    rows = [
        Row(us=round(statistics.median(offsets) / 1000, 1), process=process, step=step)
        for (process, step, _), offsets in found.items()
        if 2 * len(offsets) >= len(spans)
    ]
    return sorted(rows, key=lambda row: row.us)


@contextmanager
def requests(endpoint: str, operation: str) -> Iterator[Callable[[], Span]]:
    """Yield a function that makes one request.

    For the operation `event`, a request is a put, and ends when a watcher receives the event.
    """
    path, message = request_of("put" if operation == "event" else operation)
    caller, watcher = (Channel(endpoint, None, timeout_s=WAIT_S) for _ in range(2))
    watch = watcher.begin(paths.WATCH)
    if operation == "event":
        create = rpc_pb2.WatchCreateRequest(key=rpc_pb2.PutRequest.FromString(message).key)
        watch.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        watch.read(time.monotonic() + WAIT_S)

    def once() -> Span:
        call = caller.begin(path)
        call.send(message)
        call.finish()
        sent = time.monotonic_ns()
        if operation == "event":
            caller.exchange(0.0)
            watch.read(time.monotonic() + WAIT_S)
        else:
            call.read(time.monotonic() + WAIT_S)
        arrived = time.monotonic_ns()
        while call.read(time.monotonic() + WAIT_S) is not None:
            pass
        return sent, arrived

    with closing(caller), closing(watcher):
        yield once


def steps_of(cluster: LocalCluster) -> dict[str, Sequence[Step]]:
    """Return the steps that all nodes have recorded since the last call."""
    found = {}
    for name in cluster.names:
        log = cluster.log_path(name)
        before = log.read_text().count(MARK)
        os.kill(cluster.pid(name) or 0, signal.SIGUSR2)
        end = time.monotonic() + WAIT_S
        while (text := log.read_text()).count(MARK) == before or not text.endswith("\n"):
            if time.monotonic() > end:
                raise click.ClickException(f"{name} does not report its steps")
            time.sleep(0.01)
        found[name] = json.loads(text.rpartition(MARK)[2].partition("\n")[0])
    return found


@contextmanager
def traced_cluster() -> Iterator[tuple[LocalCluster, str]]:
    """Start three nodes that record their steps. Yields the cluster and the name of its leader."""
    command = [sys.executable, "-m", "benchmarks.timeline.traced_node", "serve"]
    flags = ["--quota-backend-bytes", str(QUOTA_BYTES)]
    parent = scratch_directory()
    with LocalCluster.temporary(command=command, flags=flags, proxy=False, parent=parent) as cluster:
        note("starting 3 nodes")
        yield cluster, cluster.up()


def measured(cluster: LocalCluster, leader: str, operation: str, count: int, pause_s: float) -> dict[str, Any]:
    """Make requests one after the other, and return their median duration and their steps."""
    spans = []
    with requests(cluster.endpoint(leader), operation) as once:
        for _ in range(WARM_UP_REQUESTS):
            once()
        steps_of(cluster)
        for _ in range(count):
            time.sleep(pause_s)
            spans.append(once())
    total_us = statistics.median(arrived - sent for sent, arrived in spans) / 1000
    rows = timeline(spans, steps_of(cluster))
    return {"operation": operation, "leader": leader, "us": round(total_us, 1), "rows": [asdict(row) for row in rows]}


def table(result: dict[str, Any]) -> Iterator[str]:
    """Return the steps as the lines of a table, with one column for each node and the leader's column first."""
    processes = sorted({row["process"] for row in result["rows"]}, key=lambda name: (name != result["leader"], name))
    titles = [f"{name} (leader)" if name == result["leader"] else name for name in processes]
    yield f"{result['operation']}: {result['us']:.0f} µs"
    yield f"{'µs':>7} {'+µs':>5}  " + "".join(f"{title:<24}" for title in titles).rstrip()
    before_us: dict[str, float] = {}
    for row in result["rows"]:
        indent = " " * 24 * processes.index(row["process"])
        since = f"{row['us'] - before_us[row['process']]:.0f}" if row["process"] in before_us else ""
        yield f"{row['us']:>7.0f} {since:>5}  {indent}{row['step']}"
        before_us[row["process"]] = row["us"]
    arrival = "the watcher has the event" if result["operation"] == "event" else "the caller has the response"
    yield f"{result['us']:>7.0f} {'':>5}  ({arrival})"


@benchmark("timeline")
@option(
    "--operation",
    "operations",
    multiple=True,
    type=click.Choice(OPERATIONS),
    help="Operation to trace; you can repeat this flag.  [default: all]",
)
@option("--requests", "count", type=click.IntRange(1), default=300, help="Number of requests for each operation.")
@option(
    "--pause-ms",
    type=FiniteRange(0),
    default=3.0,
    help="Pause before each request, in which the steps of the last request can end.",
)
def main(operations: tuple[str, ...], count: int, pause_ms: float) -> Result:
    """Show where a single put, linearizable get or watch event spends its time, in all nodes.

    \b
    python -m benchmarks.timeline
    python -m benchmarks.timeline --operation get --requests 1000
    """  # noqa: D301 - click reads the \b
    with traced_cluster() as (cluster, leader):
        found = [measured(cluster, leader, operation, count, pause_ms / 1000) for operation in operations or OPERATIONS]
    lines = ["", LEGEND]
    for one in found:
        lines += ["", EXPLANATIONS[one["operation"]], *table(one)]
    return Result({"requests": count, "timelines": found}, lines)


if __name__ == "__main__":
    main()
