"""Compare this build with the last release, and name each figure that is worse.

Both get today's benchmarks, in turns. The release runs with its own client.
"""

from __future__ import annotations

import signal
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import click

from benchmarks.failover.faults import FAULTS
from benchmarks.figures.parts import ZONES, NoResult, check_host, each, run
from benchmarks.figures.tables import STEADY, Json, spread
from benchmarks.harness.release import LAST_RELEASE, release_environment
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, turns
from benchmarks.hiccups.rows import ROWS
from benchmarks.soak.report import TITLES

SIDES: Final = ("raftkv", "release")
DIFFERENCE_MIN: Final = 0.05
RUN_S_MAX: Final = 600.0
RATE: Final = "calls per second"
"""More is better for the figures whose title ends with this, and less for all others."""

Samples = Iterator[tuple[str, float]]


def _hiccups(result: Json) -> Samples:
    for cell in result["cells"]:
        if "failure" not in cell:
            yield f"{ROWS[cell['row']].title}: failed calls", cell["failed"]
            yield f"{ROWS[cell['row']].title}: ended waiters", cell["ended"]


def _outages(result: Json) -> Samples:
    return ((f"{FAULTS[one['fault']].title}: ms", one["outage_ms"]) for one in result["rounds"])


def _steady(result: Json) -> Samples:
    for rate, row in result["rows"].items():
        yield from ((f"{rate.partition(':')[0]} a second: {title}", row[name]) for name, title in STEADY.items())


def _workers(result: Json) -> Samples:
    (rows,) = result["processes"].values()
    titles = {"per_s": RATE, "p99_ms": "p99 in ms", "client_us": "client, µs"}
    return ((f"{call}: {titles[name]}", row[name]) for call, row in rows.items() for name in titles if name in row)


def _sustained(result: Json) -> Samples:
    names = ("per_s", "p99_ms", "quiet_put_p99_ms", "node_cpu_us", "private_mib", "refused", "errors")
    return ((TITLES[name], row["raftkv"]) for name, row in result["medians"]["put"].items() if name in names)


@dataclass(frozen=True)
class Part:
    """A benchmark with its arguments.

    Attributes:
        runs: of each side, in the full and in the short comparison.
        has_columns: one run measures both sides.
    """

    read: Callable[[Json], Samples]
    common: str
    full: str
    short: str
    runs: tuple[int, int] = (5, 3)
    has_columns: bool = False

    def command(self, *, is_short: bool) -> str:
        return f"benchmarks.{self.common} {self.short if is_short else self.full}".strip()


PARTS: Final = {
    "hiccups": Part(
        _hiccups,
        "hiccups --column=raftkv --column=release",
        "",
        each("--row", "pause-leader pause-two disk-follower disk-all gap-all restart"),
        runs=(2, 1),
        has_columns=True,
    ),
    "outages": Part(
        _outages,
        "failover --brief --load=idle " + each("--fault", "kill sigstop cut-peers"),
        "--rounds=3 " + each("--fault", "sigterm disk-stall"),
        "--rounds=4",
        runs=(2, 1),
    ),
    "steady": Part(_steady, "ordinary.steady --repeats=1", "--seconds=3", "--seconds=2"),
    "zones": Part(_steady, f"{ZONES}=20", "--seconds=3", "--seconds=2"),
    "workers": Part(
        _workers, "ordinary.workers --repeats=1", "--seconds=1.5", "--seconds=1 " + each("--call", "get put lock")
    ),
    "sustained": Part(
        _sustained,
        "soak --operation=put",
        "--minutes=0.4 --every=3 --compact-every=6",
        "--minutes=0.2 --every=2 --compact-every=3 --keys=20000",
    ),
}


def verdict(title: str, ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Two sides differ if their ranges do not overlap, and their medians are more than `DIFFERENCE_MIN` apart."""
    if not ours or not theirs:
        return "MISSING"
    difference = statistics.median(ours) - statistics.median(theirs)
    overlap = min(ours) <= max(theirs) and min(theirs) <= max(ours)
    if overlap or abs(difference) <= DIFFERENCE_MIN * statistics.median(theirs):
        return ""
    return "better" if (difference > 0) == title.endswith(RATE) else "WORSE"


def _by_side(result: Json) -> dict[str, Json]:
    return {side: {"cells": [cell for cell in result["cells"] if cell["system"] == side]} for side in SIDES}


def measure(name: str, release: Mapping[str, str], runs: int | None, *, is_short: bool) -> tuple[list[Json], list[str]]:
    """Return the rows of a part, and its failures. A check that the release fails is none."""
    part, failures = PARTS[name], []
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: {side: [] for side in SIDES})
    for turn, side in turns(SIDES[:1] if part.has_columns else SIDES, runs or part.runs[is_short]):
        label = f"{name}, run {turn + 1} of {side}"
        try:
            result = run(part.command(is_short=is_short), RUN_S_MAX, release if side == "release" else None)
        except NoResult as error:
            failures.append(f"{label}: {error}")
            continue
        note(f"=== {label} ({result['versions']['raftkv']}) took {result['took_s']} s")
        if result["status"] and side == "raftkv":
            failures.append(f"{label}: a check of the benchmark has failed")
        for whose, own in (_by_side(result) if part.has_columns else {side: result}).items():
            for title, value in part.read(own):
                samples[f"{name}: {title}"][whose].append(value)
    return [
        {"title": title, "verdict": verdict(title, *both.values())} | both for title, both in samples.items()
    ], failures


def report(rows: Sequence[Json], failures: Sequence[str]) -> Result:
    def line(row: Json) -> str:
        return layout(row["title"], *(spread(row[side]) for side in SIDES), row["verdict"]).rstrip()

    layout = "{:<64}{:>24}{:>24}  {}".format
    bad = [line(row) for row in rows if row["verdict"].isupper()] + [f"FAILED {text}" for text in failures]
    lines = [layout("median (least-most)", "this build", f"release {LAST_RELEASE}", ""), *map(line, rows), ""]
    lines += ["Worse beyond its spread, or not measured:", *bad] if bad else ["Nothing is worse beyond its spread."]
    return Result({"release": str(LAST_RELEASE), "rows": rows, "failures": failures}, lines, is_good=not bad)


@benchmark("compare")
@click.argument("names", nargs=-1, type=click.Choice(list(PARTS)))
@option("--short", "is_short", is_flag=True, help="Use fewer rows and shorter runs, in about a third of the time.")
@option("--runs", type=click.IntRange(1), help="Runs of each part and side.  [default: up to 5, or 3 with --short]")
def main(names: Sequence[str], is_short: bool, runs: int | None) -> Result:
    """Compare this build with the last release, in all parts or in the named ones. The host should be quiet.

    A figure is worse if each of its runs is worse than each of the release, and its median by more than 5 %. The exit
    status is then 1. With three runs, chance can do this to one figure in twenty, so repeat its part with more runs.

    \b
    python -m benchmarks.compare
    python -m benchmarks.compare --short
    python -m benchmarks.compare workers steady --runs 7
    """  # noqa: D301 - click reads the \b
    names = list(dict.fromkeys(names or PARTS))
    check_host([name for name in names if name != "workers"])  # Here, the workers need no Redis.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    began, rows, failures = time.monotonic(), [], []
    with release_environment() as release:
        for name in names:
            found, failed = measure(name, release, runs, is_short=is_short)
            note("\n".join([f"=== {name}, after {time.monotonic() - began:.0f} s", *report(found, failed).lines]))
            rows += found
            failures += failed
    return report(rows, failures)


if __name__ == "__main__":
    main()
