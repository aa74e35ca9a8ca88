"""Measure the longest time for which one step blocks a node, while clients use the node as much as its limits allow.

Each scenario runs on one node that measures its steps (`benchmarks.steps.measured_node`). Other requests and the heartbeats
of a leader wait during a long step.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice, repeat
from typing import Any
from urllib.request import urlopen

import click
import grpc
from google.protobuf import json_format

import raftkv
from benchmarks.harness.known_failures import Failure
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import QUOTA_BYTES, note
from benchmarks.steps.measured_node import MARK
from benchmarks.steps.users import PASSWORD, Auth
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import auth_pb2, lock_pb2, rpc_pb2, store_pb2
from raftkv.pb.services import methods
from tests.rigs.scratch import scratch_directory

CALL_S = 120.0
IN_FLIGHT = 200
EXPIRY_S = 5.0
"""Time in which the node can delete expired sessions, in seconds."""
SETTLE_S = 0.3
"""Time in which the node can finish its work after the last response, in seconds."""


@dataclass
class Node:
    """A running node, and the clients that are connected to it."""

    cluster: LocalCluster
    kv: raftkv.Client
    channel: grpc.Channel
    scale: float

    def many(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def put(self, prefix: str, count: int, *, lease: int = 0) -> None:
        self.kv.put_many(((f"{prefix}{number:08}", "x" * 100) for number in range(count)), lease=lease, timeout=CALL_S)

    def call_all(self, service: str, name: str, requests: Iterable[Any], *, token: str = "") -> None:
        """Make one call for each request, with several calls at the same time. The argument `token` is the login token
        of a user.
        """
        requests = iter(requests)
        method = methods()[service][name]
        call = self.channel.unary_unary(
            method.path, method.request_type.SerializeToString, method.response_type.FromString
        )
        metadata = (("token", token),)
        while group := [
            call.future(request, timeout=CALL_S, metadata=metadata) for request in islice(requests, IN_FLIGHT)
        ]:
            for one in group:
                one.result()

    def longest_steps(self) -> dict[str, dict[str, Any]]:
        """Return the node's longest steps since the last call of this method."""
        time.sleep(SETTLE_S)
        before = self._reports()
        os.kill(self.cluster.pid("n1") or 0, signal.SIGUSR2)
        end = time.monotonic() + CALL_S
        while len(found := self._reports()) == len(before):
            if time.monotonic() > end:
                raise click.ClickException("the node does not report its steps")
            time.sleep(0.01)
        steps: dict[str, dict[str, Any]] = json.loads(found[-1].partition(MARK)[2])
        return steps

    def _reports(self) -> list[str]:
        return [line for line in self.cluster.log_path("n1").read_text().splitlines() if MARK in line]


def long_ranges(node: Node) -> Iterator[str]:
    count = node.many(100_000)
    node.put("range/", count)
    yield f"put {count:,} keys"
    node.kv.count(prefix="range/", timeout=CALL_S)
    yield "count them"
    sum(1 for _ in node.kv.range(prefix="range/", timeout=CALL_S))
    yield "read them in pages"
    everything = {"key": b"range/", "range_end": b"range0"}
    compare = rpc_pb2.Compare(target=rpc_pb2.Compare.VALUE, result=rpc_pb2.Compare.GREATER, value=b"", **everything)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"written"))
    count_them = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(count_only=True, **everything))
    node.call_all("etcdserverpb.KV", "Txn", [rpc_pb2.TxnRequest(compare=[compare], success=[put, count_them])])
    yield "compare and count them in a txn that also writes"
    last = rpc_pb2.RangeRequest(limit=1, sort_order="DESCEND", sort_target="MOD", **everything)
    node.call_all("etcdserverpb.KV", "Range", [last])
    yield "sort them"
    node.kv.delete(prefix="range/", timeout=CALL_S)
    yield "delete them"
    node.kv.compact(node.kv.put("compacted", "").revision, physical=True, timeout=CALL_S)
    yield "compact"


def large_values(node: Node) -> Iterator[str]:
    count = node.many(60)
    for number in range(count):
        node.kv.put(f"large/{number:03}", "x" * 1_400_000, timeout=CALL_S)
    yield f"put {count} values of 1.4 MB"
    sum(1 for _ in node.kv.range(prefix="large/", timeout=CALL_S))
    yield "read them"
    reads = [node.kv.op.get(f"large/{number:03}") for number in range(min(40, count))]
    node.kv.txn().then(*reads).commit(timeout=CALL_S)
    yield "read 40 of them in a txn"
    node.kv.txn().then(node.kv.op.put("written", ""), *reads).commit(timeout=CALL_S)
    yield "read 40 of them in a txn that also writes"
    each = [rpc_pb2.RangeRequest(key=b"large/%03d" % number) for number in range(count)]
    node.call_all("etcdserverpb.KV", "Range", each)
    yield "read each of them, all at the same time"
    everything = rpc_pb2.RangeRequest(key=b"large/", range_end=b"large0", keys_only=True, sort_target="VALUE")
    node.call_all("etcdserverpb.KV", "Range", [everything])
    yield "sort them by value"
    read_as_json(node, [rpc_pb2.RequestOp(request_range=one) for one in each[:40]])
    yield "read 40 of them in a txn as JSON"
    with node.kv.watch(prefix="large/", previous=True, timeout=CALL_S) as changes:
        node.kv.delete("large/", end="large/040", previous=True, timeout=CALL_S)
        changes.next(timeout=CALL_S)
    yield "delete 40 of them, and return their values to the caller and to a watch"


def read_as_json(node: Node, reads: list[rpc_pb2.RequestOp]) -> None:
    request = json_format.MessageToJson(rpc_pb2.TxnRequest(success=reads))
    with urlopen(f"http://{node.kv.endpoints[0]}/v3/kv/txn", request.encode(), timeout=CALL_S) as response:
        response.read()


def watches(node: Node) -> Iterator[str]:
    count = node.many(5_000)
    with raftkv.connect(node.kv.endpoints[0]) as other:
        held = [other.watch(prefix="watched/", timeout=CALL_S) for _ in range(count)]
        for one in held:
            one.__enter__()
        yield f"create {count:,} watches of a prefix"
        node.kv.put("watched/1", "x")
        for one in held:
            one.next(timeout=CALL_S)
        yield "put a key with this prefix"
    yield "close them"


def leases(node: Node) -> Iterator[str]:
    count = node.many(20_000)
    requests = (rpc_pb2.LeaseGrantRequest(ID=number, TTL=3600) for number in range(1, count + 1))
    node.call_all("etcdserverpb.Lease", "LeaseGrant", requests)
    yield f"grant {count:,} leases"
    node.kv.leases(timeout=CALL_S)
    yield "list them"
    keys = node.many(50_000)
    node.put("leased/", keys, lease=1)
    yield f"attach {keys:,} keys to one"
    node.call_all("etcdserverpb.Lease", "LeaseRevoke", iter([rpc_pb2.LeaseRevokeRequest(ID=1)]))
    yield "revoke it"


def locks(node: Node) -> Iterator[str]:
    count = node.many(2_000)
    ids = range(1_000_001, 1_000_001 + count)
    node.call_all("etcdserverpb.Lease", "LeaseGrant", (rpc_pb2.LeaseGrantRequest(ID=one, TTL=3600) for one in ids))
    method = methods()["v3lockpb.Lock"]["Lock"]
    call = node.channel.unary_unary(method.path, method.request_type.SerializeToString, method.response_type.FromString)
    waiting = [call.future(lock_pb2.LockRequest(name=b"queue", lease=one), timeout=CALL_S) for one in ids]
    while node.kv.count(prefix="queue/") < count:
        time.sleep(SETTLE_S)
    yield f"let {count:,} clients wait for a lock"
    for one in waiting:
        one.cancel()
    yield "cancel them"


def deleted_keys(node: Node) -> Iterator[str]:
    """Use keys with the same prefix as a queue, from which clients delete one key after the other."""
    count = node.many(100_000)
    node.put("jobs/", count)
    deletions = [
        rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"jobs/%08d" % number))
        for number in range(count)
    ]
    txns = (rpc_pb2.TxnRequest(success=deletions[at : at + 100]) for at in range(0, count, 100))
    node.call_all("etcdserverpb.KV", "Txn", txns)
    yield f"delete {count:,} keys one by one"
    node.put("jobs/new", 1)
    first = rpc_pb2.RangeRequest(key=b"jobs/", range_end=b"jobs0", limit=1)
    node.call_all("etcdserverpb.KV", "Range", [first])
    yield "read the first key after them"


def long_keys(node: Node) -> Iterator[str]:
    count = node.many(20_000)
    prefix = "long/" + 600 * "x"
    node.put(prefix, count)
    yield f"put {count:,} keys of 613 bytes"
    node.kv.count(prefix=prefix, timeout=CALL_S)
    yield "count them"
    node.kv.delete(prefix=prefix, timeout=CALL_S)
    yield "delete them"


def sessions(node: Node) -> Iterator[str]:
    count = node.many(100_000)
    node.call_all("etcdserverpb.Lease", "LeaseGrant", [rpc_pb2.LeaseGrantRequest(ID=2_000_000, TTL=3600)])
    node.call_all("raftkv.store.Store", "OpenSession", repeat(store_pb2.OpenSessionRequest(), count))
    yield f"open {count:,} client sessions"
    os.kill(node.cluster.pid("n1") or 0, signal.SIGUSR1)
    time.sleep(EXPIRY_S)
    yield "let them expire together"


def permissions(node: Node) -> Iterator[str]:
    """Make requests as a user with many roles, and with a lease that has many keys."""
    auth, count, keys, lease = Auth(node.channel), max(3, node.many(1_000)), node.many(100_000), 3_000_000
    auth.add_users(roles=count, ranges=1)
    yield f"add {count:,} roles"
    everything = auth_pb2.Permission(key=b"owned/", range_end=b"owned0", permType=auth_pb2.Permission.READWRITE)
    auth.ask("RoleGrantPermission", name="role0", perm=everything)
    node.call_all("etcdserverpb.Lease", "LeaseGrant", [rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600)])
    node.put("owned/", keys, lease=lease)
    yield f"attach {keys:,} keys to a lease"
    with auth.on():
        token = auth.ask("Authenticate", name="load", password=PASSWORD).token
        node.call_all("etcdserverpb.KV", "Put", [rpc_pb2.PutRequest(key=b"owned/0", lease=lease)], token=token)
        yield "put a key as a user with all roles"
        auth.ask("RoleGrantPermission", name="role1", perm=everything)
        renewals = repeat(rpc_pb2.LeaseKeepAliveRequest(ID=lease), 100)
        node.call_all("etcdserverpb.Lease", "LeaseKeepAlive", renewals, token=token)
        yield "renew the lease after a change of a role"
        auth.ask("RoleDelete", role="role2")
        yield "delete a role"


def users(node: Node) -> Iterator[str]:
    auth = partial(node.call_all, "etcdserverpb.Auth")
    count = node.many(10_000)
    requests = (rpc_pb2.AuthUserAddRequest(name=f"user{one}", options={"no_password": True}) for one in range(count))
    auth("UserAdd", requests)
    yield f"add {count:,} users"
    auth("UserList", iter([rpc_pb2.AuthUserListRequest()]))
    yield "list them"


SCENARIOS: dict[str, Callable[[Node], Iterator[str]]] = {
    "ranges": long_ranges,
    "values": large_values,
    "watches": watches,
    "leases": leases,
    "locks": locks,
    "deleted keys": deleted_keys,
    "long keys": long_keys,
    "users": users,
    "permissions": permissions,
    "sessions": sessions,
}


def longest(node: Node, scenario: Callable[[Node], Iterator[str]]) -> Iterator[dict[str, Any]]:
    """Run a scenario, and yield the node's longest steps after each part of the scenario."""
    node.longest_steps()
    for what in scenario(node):
        steps = node.longest_steps()
        note(f"{what}: " + ", ".join(f"{name} {step['ms']:g} ms" for name, step in steps.items()))
        yield {"what": what} | steps


def failures_of(row: dict[str, Any], limit_ms: float) -> list[Failure]:
    """The case has no counts in its name, because they depend on the scale."""
    case = re.sub(r" [\d,.]+(?= )", "", row["what"])
    times_ms = {thread: row[thread]["ms"] for thread in ("event loop", "apply thread")}
    return [Failure(case, f"{thread}, ms", ms) for thread, ms in times_ms.items() if ms > limit_ms]


@benchmark("steps")
@option(
    "--scenario",
    "names",
    multiple=True,
    type=click.Choice(list(SCENARIOS)),
    help="Scenario to run; you can repeat this flag.  [default: all]",
)
@option(
    "--scale",
    type=FiniteRange(0.001, 10),
    default=1.0,
    help="Factor for the number of keys, watches and clients in all scenarios.",
)
@option("--limit-ms", type=FiniteRange(1), default=50.0, help="Maximum duration of one step, in milliseconds.")
def main(names: tuple[str, ...], scale: float, limit_ms: float) -> Result:
    """Measure the longest steps of a node. The exit status is 1 if a step exceeds the limit, unless that is a known failure.

    \b
    python -m benchmarks.steps
    python -m benchmarks.steps --scenario ranges --scale 0.1
    """  # noqa: D301 - click reads the \b
    rows: list[dict[str, Any]] = []
    command = [sys.executable, "-m", "benchmarks.steps.measured_node", "serve"]
    flags = ["--quota-backend-bytes", str(QUOTA_BYTES)]
    parent = scratch_directory()
    with LocalCluster.temporary(nodes=1, command=command, flags=flags, proxy=False, parent=parent) as cluster:
        cluster.up()
        endpoint = cluster.endpoint("n1")
        with raftkv.connect(endpoint) as kv, grpc.insecure_channel(endpoint) as channel:
            node = Node(cluster, kv, channel, scale)
            for name in names or SCENARIOS:
                rows += longest(node, SCENARIOS[name])
    too_long = [
        f"{row['what']}: "
        + "; ".join(f"{name} {row[name]['ms']:g} ms in {row[name]['in']}" for name in row if name != "what")
        for row in rows
        if failures_of(row, limit_ms)
    ]
    failures = [failure for row in rows for failure in failures_of(row, limit_ms)]
    return Result({"limit_ms": limit_ms, "scale": scale, "rows": rows}, too_long, failures=failures)


if __name__ == "__main__":
    main()
