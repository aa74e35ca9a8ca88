"""What a load costs a cluster: requests, log entries, messages between members, and processor time."""

from __future__ import annotations

import http.client
import statistics
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.harness import measure
from benchmarks.harness.systems import running
from benchmarks.ordinary.counted_node import MESSAGES
from raftkv.lab.cluster import LocalCluster

COUNTED: Final = (sys.executable, "-m", "benchmarks.ordinary.counted_node", "serve")
_REQUESTS: Final = "grpc_server_msg_received_total"
_ENTRIES: Final = "etcd_server_proposals_committed_total"
COLUMNS: Final = {"servers_us": "servers, µs", "requests": "requests", "entries": "log entries", "messages": "messages"}

Figures = dict[str, float]


@dataclass
class Costs:
    """The work of all members together, including their periodic heartbeats.

    Attributes:
        requests: gRPC messages from clients. A batch is one request.
        messages: Raft messages by kind. Only members that run `COUNTED` report them.
    """

    requests: int = 0
    entries: int = 0
    messages: Counter[str] = field(default_factory=Counter)
    cpu_s: float = 0.0

    def per_call(self, calls: int) -> Figures:
        totals = {"servers_us": 1e6 * self.cpu_s, "requests": self.requests, "entries": self.entries}
        if self.messages:
            totals |= {"messages": self.messages.total(), **self.messages}
        return {name: total / calls for name, total in totals.items()}


def running_counted(system: str) -> AbstractContextManager[LocalCluster]:
    return running(system, command=COUNTED if system == "raftkv" else None)


@contextmanager
def counting(cluster: LocalCluster) -> Iterator[Costs]:
    """Yield an object that contains the costs of the block after it has ended."""
    costs, pids = Costs(), [cluster.pid(name) or 0 for name in cluster.names]
    before = _since_start(cluster)
    cpu_before_s = sum(map(measure.cpu_seconds, pids))
    yield costs
    costs.cpu_s = sum(map(measure.cpu_seconds, pids)) - cpu_before_s
    after = _since_start(cluster)
    costs.requests, costs.entries = after.requests - before.requests, after.entries - before.entries
    costs.messages = after.messages - before.messages


def _since_start(cluster: LocalCluster) -> Costs:
    costs = Costs()
    for endpoint in cluster.endpoints.values():
        with closing(http.client.HTTPConnection(endpoint, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        wanted = "\n".join(line for line in lines if line.startswith((_REQUESTS, _ENTRIES, MESSAGES)))
        for sample in (sample for family in text_string_to_metric_families(wanted) for sample in family.samples):
            if sample.name == _REQUESTS:
                costs.requests += int(sample.value)
            elif sample.name == _ENTRIES:
                costs.entries = max(costs.entries, int(sample.value))
            else:
                costs.messages[sample.labels["kind"]] += int(sample.value)
    return costs


def medians(runs: Sequence[Figures]) -> Figures:
    return {name: statistics.median(run.get(name, 0.0) for run in runs) for name in runs[0]}


def table(what: str, columns: Mapping[str, str], rows: Mapping[str, Figures]) -> list[str]:
    """Return a Markdown table. `columns` has the heading for each figure that is shown."""
    lines = ["", f"| {what} | {' | '.join(columns.values())} |", f"|---|{'---:|' * len(columns)}"]
    for title, row in rows.items():
        cells = (f"{row[name]:,.{0 if row[name] >= 100 else 2}f}" if name in row else "" for name in columns)
        lines.append(f"| {title} | {' | '.join(cells)} |")
    return lines
