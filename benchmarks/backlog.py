"""Measure what one client's costly writes do to the leases and puts of other clients.

The cluster has mutual TLS and users. At each of its three members, a Python client holds a lock, and etcdctl renews a
lease. The holder of a further lease has just died. Then the writes of a load arrive at once, through all members.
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
from benchmarks.harness.known_failures import Failure
from benchmarks.harness.release import release_command
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, note, turns
from raftkv.errors import DeadlineExceeded, Outcome, RequestError, ResourceExhausted, Unavailable
from raftkv.net.caller import Caller
from raftkv.pb import paths, rpc_pb2
from tests.rigs.lease_holders import go_lease, python_lock
from tests.rigs.production import PUTS_PER_TXN, Site, production
from tests.rigs.scratch import scratch_directory

TTL_S: Final = 5
LIMIT_S: Final = 300.0
PUT_EVERY_S: Final = 0.05
LARGE_BYTES: Final = 1_400_000
LARGE_KEY: Final = b"large"
LOADS: Final = {
    "comparisons": 16,
    "sorted-ranges": 16,
    "sorted-at-one-member": 16,
    "value-comparisons": 30,
    "large-puts": 60,
    "steady": 12,
}
"""The number of callers of each load. Those of `steady` repeat their comparison until the dead holder's lease has ended."""
STEADY_MAX_S: Final = 45.0


@dataclass(frozen=True)
class Run:
    """Attributes:
    lost_leases: of six.
    longest_put_s: the longest time that another client needed for a put, with its retries.
    dead_lease_delay_s: for how long the dead holder's key has outlasted its TTL.
    load_s: the time until all writes of the load had ended, and another client's put had followed them.
    """

    lost_leases: int
    longest_put_s: float
    dead_lease_delay_s: float
    load_s: float


def fill(site: Site, count: int) -> None:
    with site.caller() as caller:
        for start in range(0, count, PUTS_PER_TXN):
            numbers = range(start, min(start + PUTS_PER_TXN, count))
            puts = [{"request_put": {"key": b"s/%07d" % one, "value": b"%d" % (one * 7919 % count)}} for one in numbers]
            caller.call(paths.TXN, rpc_pb2.TxnRequest(success=puts))
        caller.call(paths.PUT, key=LARGE_KEY, value=bytes(LARGE_BYTES))


def costly_write(site: Site, load: str, number: int, stack: ExitStack) -> Callable[[], object]:
    """Connect a client to one member, and return a function that sends its write.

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
    if load == "value-comparisons":
        request.compare.extend([rpc_pb2.Compare(key=LARGE_KEY, target="VALUE", result="GREATER", value=b"")] * 128)
    elif load in ("comparisons", "steady"):
        request.compare.add(**prefix, target="MOD", result="GREATER", mod_revision=0)
    else:
        request.success.add(request_range={**prefix, "limit": 1, "sort_target": "VALUE", "sort_order": "ASCEND"})
    caller = stack.enter_context(site.caller(name))
    caller.call(paths.PUT, key=key.encode())
    if load == "large-puts":
        return partial(caller.call, paths.PUT, key=b"large/%d" % number, value=bytes(LARGE_BYTES))
    return partial(caller.call, paths.TXN, request)


def commit(write: Callable[[], object], goes_on: Callable[[], bool]) -> None:
    """Repeat a write whose turn has not come. If the outcome is unknown, the members still apply it."""
    give_up_at = time.monotonic() + LIMIT_S
    while time.monotonic() < give_up_at:
        try:
            write()
        except (Unavailable, DeadlineExceeded, ResourceExhausted) as error:
            if error.outcome is Outcome.NOT_APPLIED:
                time.sleep(PUT_EVERY_S)
                continue
        if not goes_on():
            return
    raise click.ClickException(f"a write has failed for {LIMIT_S:g} s")


def dead_lease_delay_s(caller: Caller, key: bytes, ends_at: float) -> float:
    """Poll with serializable gets, which do not wait for the backlog."""
    while time.monotonic() < ends_at + LIMIT_S:
        with suppress(Unavailable, DeadlineExceeded):
            if not caller.call(paths.RANGE, key=key, serializable=True).kvs:
                break
        time.sleep(PUT_EVERY_S)
    return time.monotonic() - ends_at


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
        writes = [costly_write(site, load, number, stack) for number in range(txn_count)]
        holders = [hold(site, name, TTL_S, stack) for name in names for hold in (python_lock, go_lease)]
        pool, dead = stack.enter_context(ThreadPoolExecutor(txn_count + 1)), stack.enter_context(site.caller())
        began = time.monotonic()
        dead.call(paths.PUT, key=b"dead", lease=dead.call(paths.LEASE_GRANT, TTL=TTL_S).ID)
        delay = pool.submit(dead_lease_delay_s, dead, b"dead", began + TTL_S)

        def goes_on() -> bool:
            return load == "steady" and not delay.done() and time.monotonic() < began + STEADY_MAX_S

        commits = [pool.submit(commit, write, goes_on) for write in writes]
        longest_s, is_loaded = 0.0, True
        while is_loaded:
            is_loaded = not all(one.done() for one in commits)
            longest_s = max(longest_s, timed_put(other))
            time.sleep(PUT_EVERY_S)
        load_s = time.monotonic() - began
        for one in commits:
            one.result()
        time.sleep(TTL_S)  # A holder notices a loss only at the end of its TTL.
        times_s = (round(one, 2) for one in (longest_s, delay.result(), load_s))
        return Run(sum(is_lost() for is_lost in holders), *times_s)


def summary(runs: Sequence[Run]) -> dict[str, float]:
    return {name: statistics.median(asdict(run)[name] for run in runs) for name in asdict(runs[0])}


@benchmark("backlog")
@option("--column", "systems", type=click.Choice(["raftkv", "release", "etcd"]), multiple=True, default=["raftkv"])
@option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True, default=list(LOADS))
@option("--keys", type=click.IntRange(1), default=100_000, help="Keys in the prefix.")
@option("--txns", type=click.IntRange(1, 500), help="Writes that arrive at once. The default depends on the load.")
@option("--repeats", type=click.IntRange(1), default=3)
def main(systems: Sequence[str], loads: Sequence[str], keys: int, txns: int | None, repeats: int) -> Result:
    """Count the leases that other clients lose beside costly writes, and time their puts. Needs etcdctl.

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
                    runs[load][system].append(measure(site, load, txns or LOADS[load]))
                    note(f"{load}, {system}: {fields(asdict(runs[load][system][-1]))}")
    lines = [f"{load}, {system}: {fields(summary(runs[load][system]))}" for load in loads for system in systems]
    failures = [
        Failure(load, "lost_leases", run.lost_leases)
        for load, row in runs.items()
        for run in row.get("raftkv", ())
        if run.lost_leases
    ]
    return Result({"runs": runs}, lines, failures=failures)


if __name__ == "__main__":
    main()
