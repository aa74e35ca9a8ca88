"""Measure the longest time without an acknowledged write when the leader of three nodes fails, for each kind of fault.

One client of etcd makes one put after the other, with a timeout of 200 ms. This client tries the leader's endpoint
first, and the next endpoint after a failure. raftkv and etcd get the same requests and the same faults, round by round
in one run. The outage of a round is the longest time between two acknowledgements while the fault lasts. Each round
also looks for every acknowledged put, and for elections that the end of the fault causes. The load generator, the three
nodes and the disk share this host, so compare only figures of the same run.

`--lasting` measures faults of one member that last instead: see `benchmarks.failover.minority`.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any

import click
import uvloop

from benchmarks.failover import minority
from benchmarks.failover.background import BackgroundLoad, full_rate
from benchmarks.failover.client import EtcdClient, NewKeys
from benchmarks.failover.faults import FAULTS, Fault
from benchmarks.failover.gated_cluster import System
from benchmarks.harness import plots
from benchmarks.harness.runner import Result, against_option, benchmark, option
from benchmarks.harness.systems import note
from raftkv.cli.options import FiniteRange
from raftkv.lab.drill.measuring import longest_outage
from raftkv.lab.drill.writer import Writer

ACKNOWLEDGED_BEFORE = 50
WARM_S = 0.5
RESUMED = 20
"""Writes count as resumed after this many puts in half a second, or `RESUMED_FAR` if the members are far apart."""
RESUMED_FAR = 4
RESUME_WAIT_S = 15.0
SETTLE_S = 1.0
POLL_S = 0.02


@dataclass(frozen=True, kw_only=True)
class Round:
    """The effects of one fault on clients.

    Attributes:
        outage_ms: longest time between two acknowledgements during the fault.
        outage_heal_ms: longest time between two acknowledgements after the fault was healed.
        terms: increase of the highest Raft term until the end of the round.
        elections_healing: whether the term grew after the fault was healed.
        lost: number of acknowledged puts that are missing.
        errors: number of failed puts for each error message.
        resumed: whether writes succeeded again before the fault was healed.
    """

    system: str
    load: str
    fault: str
    outage_ms: float
    outage_heal_ms: float
    terms: int
    elections_healing: bool
    lost: int
    acknowledged: int
    errors: dict[str, int]
    resumed: bool


async def play(system: System, load: str, name: str, number: int, *, is_brief: bool) -> Round:
    """Wait until all nodes have applied the same entries, then inject one fault and measure its effects."""
    fault = replace(FAULTS[name], hold_s=max(1.0, FAULTS[name].hold_s / 2)) if is_brief else FAULTS[name]
    leader = await asyncio.to_thread(system.wait_until_quiet)
    prefix = f"failover/{name}/{number}/".encode()
    client = EtcdClient(system.endpoints(first=leader))
    await client.connect()
    keys = NewKeys(client, prefix, value_bytes=fault.value_bytes)
    writer = Writer(keys.put)
    writer.start()
    try:
        await _warmed_up(writer)
        await asyncio.sleep(WARM_S)
        term = await asyncio.to_thread(system.term)
        began, healed, resumed, at_heal = await _break_and_heal(system, fault, leader, writer)
        await asyncio.to_thread(system.wait_until_quiet)
        await asyncio.sleep(0 if is_brief else SETTLE_S)
        ended = time.monotonic()
        at_end = await asyncio.to_thread(system.term)
    finally:
        await writer.stop()
    there = await client.keys(prefix)
    await client.delete(prefix)
    await client.compact()
    await client.close()
    return Round(
        system=system.name,
        load=load,
        fault=name,
        outage_ms=round(longest_outage(writer.acknowledged_at, since=began, until=healed).seconds * 1000, 1),
        outage_heal_ms=round(longest_outage(writer.acknowledged_at, since=healed, until=ended).seconds * 1000, 1),
        terms=at_end - term,
        elections_healing=at_end > at_heal > 0,
        lost=len(keys.acknowledged - there),
        acknowledged=writer.acknowledged,
        errors=dict(writer.errors),
        resumed=resumed,
    )


async def _break_and_heal(system: System, fault: Fault, leader: str, writer: Writer) -> tuple[float, float, bool, int]:
    """Inject the fault and heal it. Returns its start and end, whether writes resumed, and the term at its end."""
    began = time.monotonic()
    heal = await asyncio.to_thread(fault.make, system, leader)
    try:
        await asyncio.sleep(fault.hold_s)
        deadline = began + RESUME_WAIT_S
        await _resumed(writer, RESUMED_FAR if fault.round_trip_s else RESUMED, until=deadline)
        at_heal = await asyncio.to_thread(system.term)
        resumed = writer.acknowledged_since(time.monotonic() - 0.5) > 0
    finally:
        healed = time.monotonic()
        await asyncio.to_thread(heal)
    return began, healed, resumed, at_heal


async def _resumed(writer: Writer, count: int, *, until: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(max(0.0, until - time.monotonic())):
            while writer.acknowledged_since(time.monotonic() - 0.5) < count:  # noqa: ASYNC110 - what passes is time
                await asyncio.sleep(POLL_S)


async def _warmed_up(writer: Writer) -> None:
    async with asyncio.timeout(RESUME_WAIT_S):
        while writer.acknowledged < ACKNOWLEDGED_BEFORE:
            writer.check()
            await asyncio.sleep(POLL_S)


def measure_all(
    systems: Sequence[System], loads: Sequence[str], faults: Sequence[str], rounds: int, *, is_brief: bool
) -> list[Round]:
    """Inject every fault `rounds` times into each system in turn, so that other work on this host affects both."""
    results: list[Round] = []
    for load in loads:
        rates = {system.name: _rate(system, load) for system in systems}
        for name in faults:
            for number in range(rounds):
                for system in systems:
                    beside = _load(system, rates[system.name])
                    try:
                        results.append(uvloop.run(play(system, load, name, number, is_brief=is_brief)))
                    finally:
                        if beside is not None:
                            beside.stop()
                    note(f"{number + 1:>3}/{rounds} {_in_one_line(results[-1])}")
    return results


def _in_one_line(found: Round) -> str:
    return (
        f"{found.load:>4} {found.fault:<12} {found.system:<7} {found.outage_ms:>7.0f} ms   healing {found.outage_heal_ms:>5.0f} ms"
        f"   terms +{found.terms}   lost {found.lost}   errors {sum(found.errors.values())}"
        f"{'' if found.resumed else '   writes did not go on'}"
    )


def _rate(system: System, load: str) -> float:
    """Return the number of puts per second that the background clients should make."""
    if load == "idle":
        return 0.0
    full = full_rate(system.endpoints(first=system.wait_until_quiet()))
    note(f"{system.name}: full load is {full:,.0f} puts/s; half of it from now on")
    return full / 2


def _load(system: System, rate: float) -> BackgroundLoad | None:
    return BackgroundLoad(system.endpoints(first=system.wait_until_quiet()), rate) if rate else None


def summary(rounds: Sequence[Round]) -> list[dict[str, Any]]:
    """Return one row with medians and maxima for each system, load and fault."""
    rows = []
    for key in dict.fromkeys((r.load, r.fault, r.system) for r in rounds):
        mine = [r for r in rounds if (r.load, r.fault, r.system) == key]
        outages = [r.outage_ms for r in mine]
        rows.append(
            dict(zip(("load", "fault", "system"), key, strict=True))
            | {
                "rounds": len(mine),
                "outage_median_ms": round(statistics.median(outages), 1),
                "outage_max_ms": max(outages),
                "outage_heal_max_ms": max(r.outage_heal_ms for r in mine),
                "terms_max": max(r.terms for r in mine),
                "healing_elections": sum(r.elections_healing for r in mine),
                "failed_puts": sum(sum(r.errors.values()) for r in mine),
                "lost": sum(r.lost for r in mine),
                "stuck": sum(not r.resumed for r in mine),
            }
        )
    return rows


def table(rows: Sequence[dict[str, Any]]) -> list[str]:
    lines = [
        "the longest time without an acknowledged write, ms; one put in flight, 200 ms each, endpoints in turn",
        "",
        _table_line(
            ("load", "fault on the leader", "system", "rounds", "median", "max", "healing", "terms", "failed", "lost")
        ),
    ]
    for row in rows:
        stuck = f"   {row['stuck']} without a write until healed" if row["stuck"] else ""
        again = f"   {row['healing_elections']} with an election after healing" if row["healing_elections"] else ""
        cells = (
            row["load"],
            FAULTS[row["fault"]].title,
            row["system"],
            row["rounds"],
            f"{row['outage_median_ms']:.0f}",
            f"{row['outage_max_ms']:.0f}",
            f"{row['outage_heal_max_ms']:.0f}",
            f"+{row['terms_max']}",
            row["failed_puts"],
            row["lost"],
        )
        lines.append(_table_line(cells) + stuck + again)
    return lines


def _table_line(cells: Sequence[object]) -> str:
    load, fault, system, *figures = cells
    return f"{load:<5}{fault:<46}{system:<8}" + "".join(f"{figure:>8}" for figure in figures)


def possible(faults: Sequence[str]) -> list[str]:
    """Return the faults that this host can inject, and print the names of all other faults."""
    found = []
    for name in faults:
        missing = FAULTS[name].lacks() if name in FAULTS else minority.lacks(name)
        if missing is None:
            found.append(name)
        else:
            note(f"{name} is left out: no {missing}")
    return found


@benchmark("failover")
@against_option
@option(
    "--fault",
    "faults",
    multiple=True,
    type=click.Choice(list(FAULTS)),
    help="Fault to inject; you can repeat this flag.  [default: all faults]",
)
@option("--rounds", type=click.IntRange(1), default=5, help="Number of rounds of each fault.")
@option(
    "--load",
    "loads",
    multiple=True,
    type=click.Choice(["idle", "half"]),
    help="Background load; you can repeat this flag.  [default: both]",
)
@option(
    "--lasting",
    multiple=True,
    type=click.Choice(["all", *minority.NAMES]),
    help="Measure this lasting fault of one member instead, at a quarter of the full rate; you can repeat this flag. "
    "--rounds counts only for far-voter. Needs root.",
)
@option("--repeats", type=click.IntRange(1), default=1, help="Number of new clusters for each lasting fault.")
@option("--rate", type=click.IntRange(10), help="Puts per second during a lasting fault, instead of a quarter.")
@option("--at", "role", type=click.Choice(minority.ROLES), help="The member with the lasting fault.  [default: both]")
@option(
    "--seconds",
    type=FiniteRange(minority.GRACE_S, min_open=True),
    default=minority.FAULT_S,
    help="Duration of a lasting fault. A shorter one can end before a lease would expire.",
)
@option(
    "--brief", "is_brief", is_flag=True, help="Heal a fault sooner once writes succeed, and watch the healing briefly."
)
def main(
    systems: list[str],
    faults: tuple[str, ...],
    rounds: int,
    loads: tuple[str, ...],
    lasting: tuple[str, ...],
    repeats: int,
    rate: int | None,
    role: str | None,
    seconds: float,
    is_brief: bool,
) -> Result:
    """Measure the longest time without an acknowledged write, for each fault of the leader.

    \b
    python -m benchmarks.failover --fault kill --fault sigstop --load idle
    python -m benchmarks.failover --against etcd --rounds 20
    python -m benchmarks.failover --against etcd --lasting all
    python -m benchmarks.failover --lasting narrow-link --at leader
    """  # noqa: D301 - click reads the \b
    if (faults or loads) if lasting else (role or rate or repeats > 1):
        raise click.UsageError("use either --lasting with --at, --rate and --repeats, or --fault and --load")
    if lasting:
        if not (names := possible(minority.NAMES if "all" in lasting else lasting)):
            raise click.ClickException("this host can inject none of these faults")
        roles = [role] if role else minority.ROLES
        rows = minority.measure_all(systems, names, roles, rounds, seconds, repeats=repeats, rate=rate)
        return Result({"lasting": rows}, minority.table(rows), is_good=not any("failure" in row for row in rows))
    names = possible(faults or list(FAULTS))
    found: list[Round] = []
    setups: dict[tuple[bool, float], list[str]] = {}
    for fault in names:
        setups.setdefault((FAULTS[fault].own_disks, FAULTS[fault].round_trip_s), []).append(fault)
    for (own_disks, round_trip_s), these in setups.items():
        with ExitStack() as stack:
            started = []
            for name in systems:
                note(f"{name}: starting 3 nodes{', each with a disk of its own' if own_disks else ''}")
                started.append(stack.enter_context(System(name, own_disks=own_disks, round_trip_s=round_trip_s)))
            found += measure_all(started, loads or ("idle", "half"), these, rounds, is_brief=is_brief)
    rows, played = summary(found), [asdict(round_) for round_ in found]
    chart = partial(plots.outages, played, {name: fault.title for name, fault in FAULTS.items()})
    return Result(
        {"summary": rows, "rounds": played}, table(rows), is_good=not any(row["lost"] for row in rows), chart=chart
    )


if __name__ == "__main__":
    main()
