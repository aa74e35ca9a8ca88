"""Measure what one client's costly transactions do to the leases and puts of other clients.

The cluster has mutual TLS and users. At each of its three members, a Python client holds a lock, and etcdctl renews a
lease. Then several transactions arrive at once. Each puts a key, and reads a whole prefix.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import Final

import click

import raftkv
from benchmarks.harness.release import release_command
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, note, turns
from raftkv.errors import DeadlineExceeded, RequestError, Unavailable
from raftkv.pb import paths, rpc_pb2
from tests.rigs.lease_holders import go_lease, python_lock
from tests.rigs.production import PUTS_PER_TXN, Site, production
from tests.rigs.scratch import scratch_directory

TTL_S: Final = 5
LIMIT_S: Final = 300.0
PUT_EVERY_S: Final = 0.05
LOADS: Final = ("comparisons", "sorted-ranges", "sorted-at-one-member")


@dataclass(frozen=True)
class Run:
    """Attributes:
    lost_leases: of six.
    longest_put_s: the longest time that another client needed for a put, with its retries.
    """

    lost_leases: int
    longest_put_s: float


def fill(site: Site, count: int) -> None:
    with site.caller() as caller:
        for start in range(0, count, PUTS_PER_TXN):
            numbers = range(start, min(start + PUTS_PER_TXN, count))
            puts = [{"request_put": {"key": b"s/%07d" % one, "value": b"%d" % (one * 7919 % count)}} for one in numbers]
            caller.call(paths.TXN, rpc_pb2.TxnRequest(success=puts))


def costly_txn(site: Site, load: str, number: int, stack: ExitStack) -> Callable[[], object]:
    """Connect a client to one member, and return a function that commits its transaction.

    Every member evaluates a comparison, and builds the response to a transaction of the Python client. It alone builds
    the response to one of etcd's clients.
    """
    name, key = site.cluster.names[number % len(site.cluster.names)], f"s/x{number}"
    if load == "sorted-ranges":
        kv = stack.enter_context(raftkv.connect(site.cluster.endpoint(name), timeout=LIMIT_S, **site.files("root")))
        kv.put(key, "v")
        return kv.txn().then(kv.op.put(key, "v"), kv.op.range(prefix="s/", limit=1, sort="value")).commit
    prefix, request = {"key": b"s/", "range_end": b"s0"}, rpc_pb2.TxnRequest()
    request.success.add(request_put={"key": key.encode(), "value": b"v"})
    if load == "comparisons":
        request.compare.add(**prefix, target="MOD", result="GREATER", mod_revision=0)
    else:
        request.success.add(request_range={**prefix, "limit": 1, "sort_target": "VALUE", "sort_order": "ASCEND"})
    caller = stack.enter_context(site.caller(name))
    caller.call(paths.PUT, key=key.encode())
    return partial(caller.call, paths.TXN, request)


def commit(txn: Callable[[], object]) -> None:
    with suppress(Unavailable, DeadlineExceeded):  # A member stops waiting, but still applies it.
        txn()


def timed_put(kv: raftkv.Client) -> float:
    began = time.monotonic()
    while time.monotonic() < began + LIMIT_S:
        with suppress(RequestError):
            kv.put("shop/mode", "blue")
            return time.monotonic() - began
        time.sleep(PUT_EVERY_S)
    raise click.ClickException(f"a put has failed for {LIMIT_S:g} s")


def measure(site: Site, load: str, txn_count: int) -> Run:
    names = site.cluster.names
    with ExitStack() as stack:
        other = stack.enter_context(raftkv.connect(site.endpoints, timeout=LIMIT_S, **site.files("shop")))
        timed_put(other)
        costly = [costly_txn(site, load, number, stack) for number in range(txn_count)]
        holders = [hold(site, name, TTL_S, stack) for name in names for hold in (python_lock, go_lease)]
        pool = stack.enter_context(ThreadPoolExecutor(txn_count))
        commits = [pool.submit(commit, txn) for txn in costly]
        longest_s, busy_at = 0.0, time.monotonic()
        while time.monotonic() < busy_at + TTL_S:
            took_s = timed_put(other)
            longest_s = max(longest_s, took_s)
            if took_s > TTL_S or not all(one.done() for one in commits):
                busy_at = time.monotonic()
            time.sleep(PUT_EVERY_S)
        for one in commits:
            one.result()
        return Run(sum(is_lost() for is_lost in holders), round(longest_s, 2))


def summary(runs: Sequence[Run]) -> dict[str, float]:
    return {name: statistics.median(asdict(run)[name] for run in runs) for name in asdict(runs[0])}


@benchmark("backlog")
@option("--column", "systems", type=click.Choice(["raftkv", "release", "etcd"]), multiple=True, default=["raftkv"])
@option("--load", "loads", type=click.Choice(LOADS), multiple=True, default=LOADS)
@option("--keys", type=click.IntRange(1), default=100_000, help="Keys in the prefix.")
@option("--txns", type=click.IntRange(1, 500), default=16, help="Transactions that arrive at once.")
@option("--repeats", type=click.IntRange(1), default=3)
def main(systems: Sequence[str], loads: Sequence[str], keys: int, txns: int, repeats: int) -> Result:
    """Count the leases that other clients lose beside costly transactions, and time their puts. Needs etcdctl.

    \b
    python -m benchmarks.backlog --column raftkv --column release --column etcd
    python -m benchmarks.backlog --load comparisons --txns 64
    """  # noqa: D301 - click reads the \b
    runs: dict[str, dict[str, list[Run]]] = {load: {system: [] for system in systems} for load in loads}
    with ExitStack() as stack:
        commands = COMMANDS | ({"release": stack.enter_context(release_command())} if "release" in systems else {})
        for _, system in turns(systems, repeats):
            with production(commands[system], parent=scratch_directory()) as site:
                fill(site, keys)
                for load in loads:
                    runs[load][system].append(measure(site, load, txns))
                    note(f"{load}, {system}: {fields(asdict(runs[load][system][-1]))}")
    lines = [f"{load}, {system}: {fields(summary(runs[load][system]))}" for load in loads for system in systems]
    is_good = not any(run.lost_leases for row in runs.values() for run in row.get("raftkv", ()))
    return Result({"runs": runs}, lines, is_good)


if __name__ == "__main__":
    main()
