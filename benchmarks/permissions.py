"""Measure the cost of permission checks: the same load with authentication off and on, in turns, on the same three
nodes.

While authentication is on, the user of the load has all of the roles. Each role has permissions for as many separate
ranges as `--ranges` says. All ranges together contain the keys of the load, which are chosen at random.
"""

from __future__ import annotations

import itertools
import statistics
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any

import click
import grpc
import uvloop

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import note, running
from benchmarks.loads.load import KEYS, Load, Seen, compact_cluster, fill_cluster, load_cluster
from benchmarks.loads.stores import key_of
from raftkv.cli.options import FiniteRange
from raftkv.client.transport.login import Login
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import signed_in
from raftkv.pb import auth_pb2
from raftkv.pb.services import methods

AUTH = "etcdserverpb.Auth"
PASSWORD = "secret"
WAIT_S = 10.0


class Auth:
    """Calls etcd's Auth service on one node. While authentication is on, the calls contain the token of the user
    `root`.
    """

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel
        self._token = ""

    def ask(self, name: str, /, **fields: Any) -> Any:
        method = methods()[AUTH][name]
        call = self._channel.unary_unary(
            f"/{AUTH}/{name}",
            request_serializer=method.request_type.SerializeToString,
            response_deserializer=method.response_type.FromString,
        )
        return call(method.request_type(**fields), metadata=(("token", self._token),), timeout=WAIT_S)

    def add_users(self, roles: int, ranges: int) -> None:
        """Add the user `root`, and the user `load` with all roles."""
        for user in ("root", "load"):
            self.ask("UserAdd", name=user, password=PASSWORD)
        self.ask("UserGrantRole", user="root", role="root")
        in_each = KEYS // (roles * ranges)
        for role in range(roles):
            self.ask("RoleAdd", name=f"role{role}")
            for number in range(role * ranges, (role + 1) * ranges):
                first, last = key_of(number * in_each), key_of((number + 1) * in_each - 1) + b"\0"
                perm = auth_pb2.Permission(key=first, range_end=last, permType=auth_pb2.Permission.READWRITE)
                self.ask("RoleGrantPermission", name=f"role{role}", perm=perm)
            self.ask("UserGrantRole", user="load", role=f"role{role}")

    @contextmanager
    def on(self) -> Iterator[None]:
        self.ask("AuthEnable")
        self._token = self.ask("Authenticate", name="root", password=PASSWORD).token
        try:
            yield
        finally:
            self.ask("AuthDisable")
            self._token = ""


@dataclass(frozen=True)
class Run:
    """The results of the callers in one run, and the nodes' processor time per operation."""

    seen: Seen
    cpu_us: float


def one_run(cluster: LocalCluster, auth: Auth, endpoints: list[str], client: str, load: Load, *, is_on: bool) -> Run:
    login = Login("load", PASSWORD) if is_on else None
    with auth.on() if is_on else nullcontext(), signed_in(endpoints, None, login):
        before = sum(node.cpu_s for node in measure.figures(cluster))
        seen = uvloop.run(load_cluster(client, endpoints, load))
        cpu_s = sum(node.cpu_s for node in measure.figures(cluster)) - before
    return Run(seen, 1e6 * cpu_s * (seen.seconds / (seen.seconds + load.warmup_s)) / max(1, seen.done))


def row(operation: str, client: str, runs: dict[bool, list[Run]]) -> dict[str, Any]:
    """Return the medians with authentication off and on, and the cost of authentication in percent.

    The cost is the median over several series of runs. Each series measures with authentication off, on, on and off, so
    that a slow change of the host's speed affects both settings equally.
    """
    pairs = [max(1, on.seen.per_s) / max(1, off.seen.per_s) for off, on in zip(runs[False], runs[True], strict=True)]
    turns = [statistics.geometric_mean(pair) for pair in zip(pairs[::2], pairs[1::2], strict=True)]
    return {
        "operation": operation,
        "client": client,
        "off_per_s": round(statistics.median(one.seen.per_s for one in runs[False])),
        "on_per_s": round(statistics.median(one.seen.per_s for one in runs[True])),
        "cost_percent": round(100 * (1 - statistics.median(turns)), 1),
        "cost_percent_spread": [round(100 * (1 - pick(turns)), 1) for pick in (max, min)],
        "off_cpu_us": round(statistics.median(one.cpu_us for one in runs[False]), 1),
        "on_cpu_us": round(statistics.median(one.cpu_us for one in runs[True]), 1),
        "errors": sum((Counter(one.seen.errors) for same in runs.values() for one in same), Counter()),
    }


@benchmark("permissions")
@option("--roles", type=click.IntRange(1, 1000), default=100, help="Number of roles of the user.")
@option("--ranges", type=click.IntRange(1, 50), default=10, help="Number of key ranges in each role.")
@option("--operation", "operations", multiple=True, type=click.Choice(["put", "get"]), default=["put"])
@option(
    "--client",
    "clients",
    multiple=True,
    type=click.Choice(["client", "grpc"]),
    default=["client"],
    help="Client to use: raftkv's own client, or a plain grpc.aio client.",
)
@option("--callers", type=click.IntRange(1), default=1000)
@option("--seconds", type=FiniteRange(1), default=5, help="Duration of each run, in seconds.")
@option("--repeats", type=click.IntRange(1), default=4, help="Number of runs, with authentication off, on, on and off.")
def main(
    roles: int,
    ranges: int,
    operations: Sequence[str],
    clients: Sequence[str],
    callers: int,
    seconds: float,
    repeats: int,
) -> Result:
    """Measure what permissions cost. The exit status is 1 if there was an error.

    \b
    python -m benchmarks.permissions
    python -m benchmarks.permissions --operation get --roles 10
    """  # noqa: D301 - click reads the \b
    rows = []
    with running("raftkv") as cluster:
        endpoints = measure.endpoints_leader_first(cluster)
        uvloop.run(fill_cluster(endpoints, KEYS))
        with grpc.insecure_channel(endpoints[0]) as channel:
            auth = Auth(channel)
            auth.add_users(roles, ranges)
            for operation, client in ((one, other) for one in operations for other in clients):
                load = Load(operation=operation, callers=callers, seconds=seconds)
                runs: dict[bool, list[Run]] = {False: [], True: []}
                # Ignore the first run, because a new database is faster than one with more data.
                one_run(cluster, auth, endpoints, client, load, is_on=False)
                uvloop.run(compact_cluster(endpoints))
                for turn, is_on in itertools.product(range(repeats), (False, True, True, False)):
                    runs[is_on].append(one_run(cluster, auth, endpoints, client, load, is_on=is_on))
                    last = runs[is_on][-1]
                    note(
                        f"{turn + 1}/{repeats} {operation} {client} {is_on=}: {last.seen.per_s:,.0f}/s, "
                        f"{last.cpu_us:.1f} µs of the nodes"
                    )
                    uvloop.run(compact_cluster(endpoints))
                rows.append(row(operation, client, runs))
    about = f"{callers} callers, {roles} roles with {ranges} ranges each"
    return Result({"load": about, "rows": rows}, [*map(fields, rows)], not any(one["errors"] for one in rows))


if __name__ == "__main__":
    main()
