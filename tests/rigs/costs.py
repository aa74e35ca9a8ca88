"""The costs of a load for a cluster: requests, log entries, messages between members, and processor time."""

from __future__ import annotations

import http.client
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import call
from raftkv.pb import backup_pb2, paths, peer_pb2, store_pb2
from raftkv.state.lease.clock import ADVANCE_EVERY_MS
from tests.rigs.gauges import cpu_seconds

MESSAGES: Final = "benchmark_messages_total"
_REQUESTS: Final = "grpc_server_msg_received_total"
_ENTRIES: Final = "etcd_server_proposals_committed_total"


@dataclass
class Costs:
    """The work of all members together, including their periodic heartbeats.

    Attributes:
        requests: gRPC messages from clients. A batch is one request.
        last_index: the index of the last of the log `entries`.
        messages: Raft messages by kind. Only members that run `benchmarks.ordinary.counted_node` report them.
    """

    requests: int = 0
    entries: int = 0
    last_index: int = 0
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
    costs.last_index = after.entries
    costs.messages = after.messages - before.messages


def without_lease_clock(endpoint: str, samples: Sequence[Costs]) -> list[int]:
    """Return the `entries` of consecutive samples, without the periodic advances of the lease clock.

    Their number depends only on the duration of a sample. An advance that comes before its time is counted.
    """
    request = backup_pb2.ReadRequest(after=samples[0].last_index - samples[0].entries)
    log = call(endpoint, paths.BACKUP_READ, request, tls=None, timeout_s=30)
    assert log.end.index >= samples[-1].last_index, "the response lacks entries"
    periodic, clock_ms = [], -math.inf
    for entry in map(peer_pb2.Entry.FromString, log.entries):
        commands = store_pb2.CommandBatch.FromString(entry.data).commands if entry.kind == entry.COMMANDS else ()
        if len(commands) == 1 and commands[0].HasField("clock_advance"):
            if commands[0].clock_advance.now_ms - clock_ms >= ADVANCE_EVERY_MS:
                periodic.append(entry.index)
            clock_ms = commands[0].clock_advance.now_ms
    return [one.entries - sum(0 <= one.last_index - index < one.entries for index in periodic) for one in samples]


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
