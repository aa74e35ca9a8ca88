"""What a load costs a cluster: requests, log entries, messages between members, and processor time."""

from __future__ import annotations

import http.client
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from raftkv.lab.cluster import LocalCluster
from tests.rigs.gauges import cpu_seconds

MESSAGES: Final = "benchmark_messages_total"
_REQUESTS: Final = "grpc_server_msg_received_total"
_ENTRIES: Final = "etcd_server_proposals_committed_total"


@dataclass
class Costs:
    """The work of all members together, including their periodic heartbeats.

    Attributes:
        requests: gRPC messages from clients. A batch is one request.
        messages: Raft messages by kind. Only members that run `benchmarks.ordinary.counted_node` report them.
    """

    requests: int = 0
    entries: int = 0
    messages: Counter[str] = field(default_factory=Counter)
    cpu_s: float = 0.0

    def per_call(self, calls: int) -> dict[str, float]:
        totals = {"servers_us": 1e6 * self.cpu_s, "requests": self.requests, "entries": self.entries}
        if self.messages:
            totals |= {"messages": self.messages.total(), **self.messages}
        return {name: total / calls for name, total in totals.items()}


@contextmanager
def counting(cluster: LocalCluster) -> Iterator[Costs]:
    """Yield an object that contains the costs of the block after it has ended."""
    costs, pids = Costs(), [cluster.pid(name) or 0 for name in cluster.names]
    before = _since_start(cluster)
    cpu_before_s = sum(map(cpu_seconds, pids))
    yield costs
    costs.cpu_s = sum(map(cpu_seconds, pids)) - cpu_before_s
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
