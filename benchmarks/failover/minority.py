"""Measure how much a lasting fault of one member harms the others, for `benchmarks.failover`. Needs root.

Each round has a new cluster in network namespaces. Its clients need a namespace, too, so a round runs in a process of
its own: this module, which gets the round as JSON, and prints its figures as JSON.

The share counts from 2 s after the fault begins, and that of the patient callers from 6 s on. Further callers share one
Go client with all endpoints. etcdctl renews twelve leases, and twelve keys have a TTL of an hour. A case *needs an
operator* if some member accepts no put within 20 s after the fault, although ended processes are restarted.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import astuple
from itertools import product
from pathlib import Path
from typing import Any

import uvloop

from benchmarks.failover.background import full_rate
from benchmarks.failover.client import PUT_DEADLINE_S, EtcdClient
from benchmarks.failover.faults import lacks_program
from benchmarks.failover.gated_cluster import DISK_BYTES
from benchmarks.failover.go_client import go_client
from benchmarks.failover.minority_cluster import LASTING_FAULTS, Cluster, LastingFault, distant_link
from benchmarks.harness.runner import fields
from benchmarks.harness.systems import note
from raftkv.lab.drill.measuring import longest_outage
from raftkv.lab.drill.writer import LOAD_CALLERS, LOAD_KEYS, LOAD_VALUE, Writer
from raftkv.pb import paths
from tests.rigs.disks import disks_at
from tests.rigs.hosts import Host, hosts
from tests.rigs.scratch import scratch_directory
from tests.support import wait_for

FAR_VOTER = "far-voter"
NAMES = (*LASTING_FAULTS, FAR_VOTER)
ROLES = ("follower", "leader")
WARM_S = 0.5
BEFORE_S = 1.5
GRACE_S = 2.0
PATIENT_GRACE_S = 6.0
PATIENT_DEADLINE_S = 10.0
GO_DEADLINE_S = 5.0
"""The default of etcdctl."""
FEW_CALLERS = 16
FEW_PER_S = 60
LEASE_TTL_S = 10
FAULT_S = 10.0
"""The last renewal is `WARM_S + BEFORE_S` before the fault, so a lease without another one ends during the fault."""
LEASES = 12
ADAPT_S = 5.0
"""Time for the members to measure a new round trip."""

Row = dict[str, Any]


def lacks(name: str) -> str | None:
    """Return what this host lacks for a fault, if anything."""
    if os.geteuid() != 0:
        return "root"
    return lacks_program("ip", "etcd", "etcdctl")() or (None if name == FAR_VOTER else LASTING_FAULTS[name].lacks())


def measure_all(
    systems: Sequence[str],
    names: Sequence[str],
    roles: Sequence[str],
    rounds: int,
    fault_s: float,
    *,
    repeats: int,
    rate: int | None,
) -> list[Row]:
    """Inject each fault `repeats` times for each role and system. `rounds` counts the failovers beside a far voter.

    A round that could not be completed has a `failure` in place of its figures.
    """
    rates = {system: rate or _quarter_rate(system) for system in systems}
    rows = []
    for _, name, role, system in product(range(repeats), names, roles, systems):
        if name != FAR_VOTER and system in LASTING_FAULTS[name].systems and (name != "healthy" or role == roles[0]):
            row = {"fault": name, "at": role, "system": system}
            rows.append(_in_new_cluster(row, 3, _lasting_fault, name, role, rates[system], fault_s))
    if FAR_VOTER in names:
        rows += [
            _in_new_cluster({"fault": FAR_VOTER, "system": one}, 5, _far_voter, rounds, rates[one]) for one in systems
        ]
    return rows


def _quarter_rate(system: str) -> float:
    row = _in_new_cluster({"system": system}, 3, _full_rate)
    if "failure" in row:
        raise RuntimeError("the full rate could not be measured")
    return float(row["rate"] / 4)


def table(rows: Sequence[Row]) -> list[str]:
    titles = {
        "at": "at",
        "system": "system",
        "rate_before": "puts/s",
        "share": "share",
        "patient_share": "patient",
        "go_share": "Go",
        "go_failed": "Go failed",
        "leases_lost": "leases lost",
        "expired_early": "early TTLs",
    }
    line = "{:<28}{:<10}{:<8}{:>7}{:>7}{:>9}{:>6}{:>11}{:>13}{:>12}{:>16}".format
    lines = [
        f"share: of the rate from {GRACE_S:g} s on, for callers that move on after an error or {PUT_DEADLINE_S:g} s",
        f"patient, Go: from {PATIENT_GRACE_S:g} s on, for callers that move on after an error, and for Go's client",
        f"Go failed: share of failed calls of its {FEW_CALLERS} callers during the whole fault",
        line("lasting fault", *titles.values(), "needs operator"),
    ]
    for row in rows:
        if "failure" in row:
            lines.append(fields(row))
            continue
        if row["fault"] == FAR_VOTER:
            medians = {case: round(statistics.median(times)) for case, times in row["outages_ms"].items()}
            lines.append(f"{row['system']}, median failover in ms, with a fifth voter near or far: {fields(medians)}")
            continue
        figures = (row.get(name, "-") for name in titles)
        lines.append(line(LASTING_FAULTS[row["fault"]].title, *figures, "no" if row["has_healed"] else "yes"))
    return lines


def _in_new_cluster(row: Row, members: int, play: Callable[..., Any], *arguments: Any) -> Row:
    """Complete a row with `play(cluster, stack, *arguments)`, which runs on a host next to the members."""
    with hosts(members + 2) as (*others, clients), tempfile.TemporaryDirectory(dir=scratch_directory()) as path:
        order = json.dumps([row["system"], [astuple(host) for host in others], path, play.__name__, arguments])
        with subprocess.Popen(
            clients.command(sys.executable, "-m", __name__, order), stdout=subprocess.PIPE
        ) as process:
            try:
                output, _ = process.communicate()
            finally:
                process.wait()  # After Ctrl-C, it stops its nodes first.
    found = row | ({"failure": f"exit status {process.returncode}"} if process.returncode else json.loads(output))
    note(fields(found))
    return found


# The rest runs on the clients' host.


async def _full_rate(cluster: Cluster, _stack: ExitStack) -> Row:
    cluster.start()
    cluster.elect(cluster.members[0])
    return {"rate": round(full_rate(cluster.endpoints(0), seconds=3.0))}


@asynccontextmanager
async def _writing(
    cluster: Cluster, rate: float, callers: int = LOAD_CALLERS, deadline_s: float = PUT_DEADLINE_S
) -> AsyncIterator[Writer]:
    """Write with one client per member. Each begins at its member, and goes to the next after an error or a timeout."""
    clients = [EtcdClient(cluster.endpoints(first)) for first in range(len(cluster.members))]
    async with AsyncExitStack() as stack:
        for client in clients:
            stack.push_async_callback(client.close)
            await client.connect()
        yield _start_writer(stack, clients, rate, callers, deadline_s)


def _start_writer(
    stack: AsyncExitStack, clients: Sequence[EtcdClient], rate: float, callers: int, deadline_s: float
) -> Writer:
    async def put(number: int) -> str | None:
        key = b"load/%04d" % random.randrange(LOAD_KEYS)
        return await clients[number % len(clients)].put(key, LOAD_VALUE, timeout_s=deadline_s)

    writer = Writer(put, callers=callers)
    writer.start(rate)
    stack.push_async_callback(writer.stop)
    return writer


def _rate(writer: Writer, since: float) -> float:
    return writer.acknowledged_since(since) / (time.monotonic() - since)


async def _shares(cluster: Cluster, fault: LastingFault, rate: float, fault_s: float) -> Row:
    """Inject the fault while three kinds of callers write. Calls that outlast it are not counted."""
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(go_client(cluster.endpoints(0)))
        go = _start_writer(stack, [proxy], FEW_PER_S, FEW_CALLERS, GO_DEADLINE_S)
        patient = await stack.enter_async_context(_writing(cluster, FEW_PER_S, FEW_CALLERS, PATIENT_DEADLINE_S))
        injected = stack.enter_context(ExitStack())
        writer = await stack.enter_async_context(_writing(cluster, rate))
        await asyncio.sleep(WARM_S + BEFORE_S)
        before = {one: _rate(one, time.monotonic() - BEFORE_S) for one in (writer, patient, go)}
        if not all(before.values()):
            raise RuntimeError("puts fail even before the fault: lower --rate, or use a quiet host")
        await asyncio.to_thread(injected.enter_context, fault.make(cluster))
        began, failed_before = time.monotonic(), go.errors.total()
        await asyncio.sleep(fault_s)
        failed = go.errors.total() - failed_before
        calls = failed + go.acknowledged_since(began)
        row = {
            "rate_before": round(before[writer]),
            "share": round(_rate(writer, began + GRACE_S) / before[writer], 2),
            "failed_puts": writer.errors.total(),
            "go_calls": calls,
            "go_failed": round(failed / max(1, calls), 3),
        }
        if fault_s > PATIENT_GRACE_S:
            for name, one in (("patient_share", patient), ("go_share", go)):
                row[name] = round(_rate(one, began + PATIENT_GRACE_S) / before[one], 2)
        return row


def _hold_lease(cluster: Cluster, stack: ExitStack, number: int) -> tuple[int, subprocess.Popen[bytes]]:
    """Let etcdctl renew a new lease. It exits when it gives the lease up."""
    lease_id = cluster.members[0].call(paths.LEASE_GRANT, TTL=LEASE_TTL_S).ID
    command = ["etcdctl", "--endpoints", ",".join(cluster.endpoints(number)), "lease", "keep-alive", f"{lease_id:x}"]
    holder = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
    stack.callback(holder.kill)
    return lease_id, holder


async def _lasting_fault(cluster: Cluster, stack: ExitStack, name: str, role: str, rate: float, fault_s: float) -> Row:
    fault, healthy = LASTING_FAULTS[name], cluster.members[0]
    if fault.own_disk:
        stack.enter_context(disks_at([cluster.sick.data], cluster.sick.data.with_name("images"), size=DISK_BYTES))
    cluster.start()
    cluster.elect(cluster.sick if role == "leader" else healthy)
    holders = dict(_hold_lease(cluster, stack, number) for number in range(LEASES))
    for number in range(LEASES):
        lease = healthy.call(
            paths.LEASE_GRANT, TTL=3600, countsStops=True
        )  # As for `put(ttl=)`. etcd ignores the flag.
        healthy.call(paths.PUT, key=b"ttl/%d" % number, lease=lease.ID)
    if not all(holder.stdout and holder.stdout.readline() for holder in holders.values()):
        raise RuntimeError("etcdctl has not renewed its lease before the fault")
    shares = await _shares(cluster, fault, rate, fault_s)
    has_healed = cluster.heals()
    alive = {lease.ID for lease in healthy.call(paths.LEASE_LEASES).leases}
    return shares | {
        "leases_lost": sum(lease not in alive or holder.poll() is not None for lease, holder in holders.items()),
        "expired_early": LEASES - healthy.call(paths.RANGE, key=b"ttl/", range_end=b"ttl0").count,
        "has_healed": has_healed,
    }


async def _far_voter(cluster: Cluster, stack: ExitStack, rounds: int, rate: float) -> Row:
    cluster.start()
    outages_ms = {}
    for place in ("near", "far"):
        if place == "far":
            cluster.elect(cluster.members[0])
            stack.enter_context(distant_link(cluster))
            await asyncio.sleep(ADAPT_S)
        for number in (signal.SIGSTOP, signal.SIGKILL):
            outages_ms[f"{number.name}-{place}"] = [await _failover_ms(cluster, number, rate) for _ in range(rounds)]
    return {"outages_ms": outages_ms}


async def _failover_ms(cluster: Cluster, number: signal.Signals, rate: float) -> int:
    leader = cluster.members[0]
    cluster.elect(leader)
    async with _writing(cluster, rate) as writer:
        await asyncio.sleep(WARM_S)
        began = time.monotonic()
        leader.send(number)
        await asyncio.to_thread(wait_for, lambda: writer.acknowledged_since(began) > 3 * LOAD_CALLERS, "writes")
        outage = longest_outage(writer.acknowledged_at, since=began, until=time.monotonic())
    leader.send(signal.SIGCONT)
    cluster.start()
    return round(1000 * outage.seconds)


def _play(system: str, places: list[tuple[str, int]], directory: str, name: str, arguments: list[Any]) -> Any:
    cluster = Cluster(system, [Host(*place) for place in places], Path(directory))
    with ExitStack() as stack, closing(cluster):
        return uvloop.run(globals()[name](cluster, stack, *arguments))


if __name__ == "__main__":
    print(json.dumps(_play(*json.loads(sys.argv[1]))))
