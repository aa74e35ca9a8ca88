"""Measure the longest time without an acknowledged write when half of the members fail, with a tie-breaker.

The tie-breaker's record is in another raftkv. Without `--sites`, the cluster has two members. Each round kills one
member with SIGKILL under load, alternately the leader and the follower. With `--sites`, the cluster has four members at
two sites. Each round either cuts the link between the sites or kills one site, alternately. Clients write at both
sites, so a round also shows whether two halves acknowledge writes at the same time. At the end, the benchmark looks for
every acknowledged write.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Any

import click
import uvloop

import raftkv
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.lab.drill.measuring import longest_outage
from raftkv.lab.drill.writer import Writer
from tests.rigs.scratch import scratch_directory

CALLERS = 8
PUT_S = 1.0
WARM_S = 0.5
HOLD_S = 2.0
"""Duration of a fault. The surviving half of the members must take over in less than half of this time."""
OVERLAP_S = 0.05
"""Time after a cut, in seconds, in which the disconnected site may still acknowledge writes that began before the cut.
"""
WHOLE_S = 60.0


@dataclass
class Site:
    """Clients that can reach only the members of one site.

    Attributes:
        prefix: prefix of the site's keys in this round.
        sent_at: time at which each acknowledged key was sent.
    """

    prefix: str
    endpoints: Sequence[str]
    sent_at: dict[str, float] = field(default_factory=dict)

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[Writer]:
        async with raftkv.aio.connect(self.endpoints) as kv:

            async def put(number: int) -> str | None:
                key, began = f"{self.prefix}{number}", time.monotonic()
                try:
                    await kv.put(key, "", timeout=PUT_S)
                except raftkv.errors.RaftkvError as error:
                    return type(error).__name__
                self.sent_at[key] = began
                return None

            writer = Writer(put, callers=CALLERS)
            writer.start()
            try:
                yield writer
            finally:
                await writer.stop()


@dataclass(frozen=True, kw_only=True)
class Round:
    """The effects of one fault on writes.

    Attributes:
        outage_ms: longest time between two acknowledged writes of all clients.
        halves: number of sites that acknowledged new writes after the fault.
    """

    fault: str
    outage_ms: float
    halves: int


@contextmanager
def record(delay_ms: float) -> Iterator[str]:
    """Run a cluster of one node that stores the tie-breaker's record, and yield its URL.

    The argument `delay_ms` is the round-trip time to this node, in milliseconds.
    """
    with LocalCluster.temporary(nodes=1, proxy=False, parent=scratch_directory()) as third:
        third.up()
        endpoint = third.endpoint("n1")
        if not delay_ms:
            yield f"http://{endpoint}"
            return
        (holder,) = hold_ports(1)
        port = port_of(holder)
        command = [
            sys.executable,
            "-m",
            "benchmarks.tie_breaker.delayed_relay",
            str(port),
            endpoint,
            str(delay_ms / 2000),
        ]
        with subprocess.Popen(command) as relay:
            try:
                yield f"http://127.0.0.1:{port}"
            finally:
                relay.kill()
        holder.close()


async def play(cluster: LocalCluster, sites: Sequence[Site], fault: str, victims: Sequence[str]) -> Round:
    """Inject a fault while clients write, and measure its effects."""
    async with AsyncExitStack() as stack:
        writers = [await stack.enter_async_context(site.writing()) for site in sites]
        await asyncio.sleep(WARM_S)
        began = time.monotonic()
        if fault == "cut":
            others = [name for name in cluster.names if name not in victims]
            await asyncio.to_thread(cluster.partition, f"{','.join(victims)}|{','.join(others)}")
        else:
            await asyncio.to_thread(cluster.kill, *victims)
        cut_at = time.monotonic()
        await asyncio.sleep(HOLD_S)
        ended = time.monotonic()
    times = (at for writer in writers for at in writer.acknowledged_at)
    return Round(
        fault=fault,
        outage_ms=round(1000 * longest_outage(times, since=began, until=ended).seconds, 1),
        halves=sum(any(at > cut_at + OVERLAP_S for at in site.sent_at.values()) for site in sites),
    )


def wait_until_whole(cluster: LocalCluster) -> str:
    """Wait until all members vote and follow the same leader, and return the name of the leader."""
    command = [sys.executable, "-m", "raftkv", "--endpoints", ",".join(cluster.endpoints.values()), "doctor", "--json"]
    end = time.monotonic() + WHOLE_S
    while time.monotonic() < end:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        state = json.loads(done.stdout) if done.stdout else {}
        if (
            state.get("voters") == state.get("serving") == len(cluster.names)
            and state["spare"] == len(cluster.names) // 2
        ):
            return str(state["leader"])
        time.sleep(0.1)
    raise TimeoutError(f"not all members vote after {WHOLE_S:g} s: {state}")


def measure_all(cluster: LocalCluster, rounds: int, *, has_sites: bool) -> tuple[list[Round], int]:
    """Return all rounds, and the number of lost writes."""
    names, found, lost = cluster.names, [], 0
    halves = [names[: len(names) // 2], names[len(names) // 2 :]] if has_sites else [names]
    for number in range(rounds):
        leader = wait_until_whole(cluster)
        sites = [Site(f"{number}/{half[0]}/", [cluster.endpoint(name) for name in half]) for half in halves]
        if has_sites:
            fault, victims = ("cut", "kill")[number % 2], halves[number // 2 % 2]
        else:
            is_leader = number % 2 == 0
            fault = "kill leader" if is_leader else "kill follower"
            victims = [name for name in names if (name == leader) == is_leader]
        found.append(uvloop.run(play(cluster, sites, fault, victims)))
        if fault == "cut":
            cluster.heal()
        else:
            cluster.start(victims)
        wait_until_whole(cluster)
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            for site in sites:
                lost += len(site.sent_at.keys() - {item.name for item in kv.range(prefix=site.prefix)})
                kv.delete(prefix=site.prefix)
        note(f"{number + 1:>3}/{rounds} {found[-1].fault:<14} {found[-1].outage_ms:>6.0f} ms   {lost} lost")
    return found, lost


def summary(rounds: Sequence[Round], lost: int) -> dict[str, Any]:
    return {
        fault: {
            "rounds": len(outages),
            "outage_median_ms": round(statistics.median(outages), 1),
            "outage_max_ms": max(outages),
        }
        for fault in dict.fromkeys(one.fault for one in rounds)
        if (outages := [one.outage_ms for one in rounds if one.fault == fault])
    } | {"lost": lost, "two_halves": sum(one.halves > 1 for one in rounds)}


@benchmark("tie_breaker")
@option("--rounds", type=click.IntRange(2), default=10, help="Number of rounds.")
@option(
    "--record-delay-ms",
    type=FiniteRange(0),
    default=0.0,
    help="Round-trip time to the tie-breaker's record, in milliseconds.",
)
@option("--sites", "has_sites", is_flag=True, help="Use four members at two sites instead of two members.")
def main(rounds: int, record_delay_ms: float, has_sites: bool) -> Result:
    """Measure the longest time without an acknowledged write when half of the members fail.

    \b
    python -m benchmarks.tie_breaker --rounds 100
    python -m benchmarks.tie_breaker --record-delay-ms 50
    python -m benchmarks.tie_breaker --sites
    """  # noqa: D301 - click reads the \b
    with record(record_delay_ms) as url:
        flags = ("--tie-breaker", url)
        parent = scratch_directory()
        with LocalCluster.temporary(
            nodes=4 if has_sites else 2, proxy=has_sites, flags=flags, parent=parent
        ) as cluster:
            cluster.up()
            found, lost = measure_all(cluster, rounds, has_sites=has_sites)
    figures = summary(found, lost)
    is_good = not (lost or figures["two_halves"])
    return Result({"summary": figures, "rounds": found}, [json.dumps(figures, indent=1)], is_good)


if __name__ == "__main__":
    main()
