"""Compare this build with the last release, and name each figure that is worse or undecided.

Both get today's benchmarks, in pairs of runs. The release runs with its own client. One run of the mixes has many
pairs of short turns, on clusters that keep running.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Final

import click

from benchmarks.failover.faults import FAULTS
from benchmarks.figures import parts as manual
from benchmarks.figures.parts import ZONES, NoResult, check_host, each, run
from benchmarks.figures.tables import FLEET, FLEET_TIMES, STEADY, Json, spread
from benchmarks.harness.release import LAST_RELEASE, release_environment
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note
from benchmarks.harness.verdicts import SAME_BELOW, Ratio, Verdict, of_counts
from benchmarks.hiccups.rows import ROWS
from benchmarks.mixes.report import FIGURES
from benchmarks.soak.report import TITLES
from benchmarks.work.profiled_node import TOTALS

SIDES: Final = ("raftkv", "release")
PAIRS_MAX: Final = 15
RUN_S_MAX: Final = 2.0 * max(part.seconds for part in manual.PARTS.values()) + 100
RATE: Final = "per second"
"""More is better for the figures whose title ends with this, and less for all others."""
ERRORS: Final = {"failed": "failed calls", "ended": "ended waiters", "in_flight": "calls in flight"}
COUNTS: Final = (
    *ERRORS.values(),
    TITLES["refused"],
    TITLES["errors"],
    FLEET["lost_leases"],
    FLEET["needless_elections"],
)
"""The endings of the titles of figures that count errors."""
JOBS: Final = {
    "jobs/s from a backlog": f"backlog: jobs {RATE}",
    "ms of processor per job from a backlog": "backlog: ms of processor per job",
    "ms until such a job begins": "idle workers: ms until a job begins",
    "turns/s of a lock": f"contended lock: turns {RATE}",
    "ms of processor per turn of a lock": "contended lock: ms of processor per turn",
}

Samples = Iterator[tuple[str, float | None]]
"""The titles and values of one side in one run. A title occurs once for each turn."""


def _hiccups(result: Json) -> Samples:
    for cell in result["cells"]:
        if "failure" not in cell:
            yield from ((f"{ROWS[cell['row']].title}: {title}", cell[name]) for name, title in ERRORS.items())


def _fleet(result: Json) -> Samples:
    """Clients that were not served in time count with the limit."""
    for cell in result["cells"]:
        names = [name for name in FLEET if cell["scenario"] != "idle" or name not in FLEET_TIMES]
        for name in [] if "failure" in cell else names:
            yield f"{cell['scenario']}: {FLEET[name]}", result["limit_s"] if cell[name] is None else cell[name]


def _mixes(result: Json) -> Samples:
    """A turn has too few operations for a p99 that could decide anything."""
    for cell, name in product(result["cells"], ("per_s", "cpu_us")):
        yield from ((f"{cell['mix']} x {cell['callers']}: {FIGURES[name]}", turn[name]) for turn in cell["turns"])


def _outages(result: Json) -> Samples:
    ours = (one for one in result["rounds"] if one.get("system") != "etcd")
    return ((f"{FAULTS[one['fault']].title}: ms", one["outage_ms"]) for one in ours)


def _steady(result: Json) -> Samples:
    for label, row in result["rows"].items():
        rate, _, system = label.partition(": ")
        if system == "raftkv":
            names = list(STEADY) if int(rate) <= manual.LATENCY_RATE else ["cpu_percent"]
            yield from ((f"{rate} a second: {STEADY[name]}", row[name]) for name in names)


def _workers(result: Json) -> Samples:
    (rows,) = result["processes"].values()
    rows = {call: row for call, row in rows.items() if not call.endswith("(Redis)")}
    titles = {"per_s": f"calls {RATE}", "p99_ms": "p99 in ms", "client_us": "client, µs"}
    return ((f"{call}: {titles[name]}", row[name]) for call, row in rows.items() for name in titles if name in row)


def _jobs(result: Json) -> Samples:
    return ((title, result["raftkv"][name]) for name, title in JOBS.items())


def _work(result: Json) -> Samples:
    return ((f"{kind}: {title}", row[name]) for kind, row in result["rows"].items() for name, title in TOTALS.items())


def _sustained(result: Json) -> Samples:
    names = ("per_s", "p99_ms", "quiet_put_p99_ms", "node_cpu_us", "private_mib", "refused", "errors")
    return ((TITLES[name], row["raftkv"]) for name, row in result["medians"]["put"].items() if name in names)


@dataclass(frozen=True)
class Part:
    """A benchmark with its arguments.

    Attributes:
        pairs: of runs before the first verdict, in the full and in the short comparison.
        has_columns: one run measures both sides.
    """

    read: Callable[[Json], Samples]
    common: str
    full: str
    short: str
    pairs: tuple[int, int] = (5, 3)
    has_columns: bool = False

    def command(self, *, is_short: bool) -> str:
        return f"benchmarks.{self.common} {self.short if is_short else self.full}".strip()


PARTS: Final = {
    "fleet": Part(
        _fleet,
        "fleet --column=raftkv --column=release",
        each("--scenario", "failover password rolling all-killed idle"),
        "--scenario=failover --clients=200 --history=50000",
        pairs=(3, 3),
        has_columns=True,
    ),
    "hiccups": Part(
        _hiccups,
        "hiccups --column=raftkv --column=release",
        "",
        each("--row", "pause-leader pause-two disk-follower disk-all gap-all restart"),
        pairs=(2, 1),
        has_columns=True,
    ),
    "outages": Part(
        _outages,
        "failover --brief --load=idle --rounds=1 " + each("--fault", "kill sigstop cut-peers"),
        each("--fault", "sigterm disk-stall"),
        "",
    ),
    "work": Part(
        _work, "work", "--requests=10", "--requests=10 " + each("--kind", "get compare-and-put"), pairs=(3, 3)
    ),
    "mixes": Part(
        _mixes,
        "mixes --column=raftkv --column=release",
        "",
        "--callers=64 " + each("--mix", "half random-range random-txn"),
        pairs=(1, 1),
        has_columns=True,
    ),
    "steady": Part(_steady, "ordinary.steady --repeats=1", "--seconds=3", "--seconds=2"),
    "zones": Part(_steady, f"{ZONES}=20", "--seconds=3", "--seconds=2"),
    "workers": Part(
        _workers,
        "ordinary.workers --repeats=1",
        "--seconds=1.5",
        "--seconds=1 " + each("--call", "get put lock"),
    ),
    "jobs": Part(
        _jobs,
        f"job_queue {each('--many', 'backlog idle lock')}",
        "--seconds=2",
        "--seconds=1",
    ),
    "sustained": Part(
        _sustained,
        "soak --operation=put",
        manual.SUSTAINED,
        "--minutes=0.2 --every=2 --compact-every=3 --keys=20000",
    ),
}


@dataclass
class Figure:
    """The runs of one figure. `pairs` has only those in which both sides have measured it."""

    title: str
    pairs: list[tuple[float, float]] = field(default_factory=list)

    @property
    def costs(self) -> list[tuple[float, float]]:
        return [(theirs, ours) for ours, theirs in self.pairs] if self.title.endswith(RATE) else self.pairs

    @property
    def ratio(self) -> Ratio | None:
        has_ratio = self.pairs and not self.title.endswith(COUNTS) and all(map(all, self.pairs))
        return Ratio.of(self.costs) if has_ratio else None

    @property
    def verdict(self) -> Verdict:
        if not self.pairs:
            return Verdict.MISSING
        if self.ratio is not None:
            return self.ratio.verdict
        verdict = of_counts(self.costs)
        # A run that measured 0, such as one without a finished job, leaves no ratio. Equal medians then prove little.
        is_doubtful = not self.title.endswith(COUNTS) and any(ours > theirs for ours, theirs in self.costs)
        return Verdict.UNDECIDED if verdict is Verdict.SAME and is_doubtful else verdict

    @property
    def needs_runs(self) -> bool:
        """More runs narrow an interval, but never separate two ranges."""
        return self.ratio is not None and self.verdict is Verdict.UNDECIDED


def _by_side(result: Json) -> dict[str, Json]:
    return {side: result | {"cells": [cell for cell in result["cells"] if cell["system"] == side]} for side in SIDES}


def _run_pair(name: str, number: int, release: Mapping[str, str], *, is_short: bool) -> tuple[Json, list[str]]:
    """Return each side's values by title, and the failures. A check that the release fails is none.

    The order of the sides alternates, so that a drift of the host favours neither.
    """
    part, failures = PARTS[name], []
    values: dict[str, dict[str, list[float | None]]] = defaultdict(lambda: {side: [] for side in SIDES})
    for side in SIDES[:1] if part.has_columns else SIDES[:: 1 if number % 2 else -1]:
        label = f"{name}, run {number} of {side}"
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
                values[f"{name}: {title}"][whose].append(value)
                if value is None and whose == "raftkv":  # No sample, or an infinite latency.
                    failures.append(f"{label}: {title} has no value")
    return values, failures


def measure(
    name: str, release: Mapping[str, str], runs: int | None, *, is_short: bool
) -> tuple[list[Figure], list[str]]:
    """Return the figures of a part, and its failures. Without `runs`, the full comparison repeats undecided parts."""
    figures: dict[str, Figure] = {}
    failures, least = [], runs or PARTS[name].pairs[is_short]
    for number in range(1, (least if runs or is_short else PAIRS_MAX) + 1):
        values, failed = _run_pair(name, number, release, is_short=is_short)
        failures += failed
        for title, sides in values.items():
            figure = figures.setdefault(title, Figure(title))
            # A side whose run has failed has no values.
            figure.pairs += [pair for pair in zip(sides["raftkv"], sides["release"], strict=False) if None not in pair]
        if number >= least and not any(figure.needs_runs for figure in figures.values()):
            break
    return list(figures.values()), failures


def report(figures: Sequence[Figure], failures: Sequence[str]) -> Result:
    def row(figure: Figure) -> Json:
        sides = {side: [pair[place] for pair in figure.pairs] for place, side in enumerate(SIDES)}
        return {"title": figure.title, "verdict": figure.verdict, "ratio": str(figure.ratio or "")} | sides

    def line(row: Json) -> str:
        return layout(row["title"], *(spread(row[side]) for side in SIDES), row["ratio"], row["verdict"]).rstrip()

    layout, rows = "{:<64}{:>24}{:>24}{:>26}  {}".format, list(map(row, figures))
    undecided = [line(row) for row in rows if row["verdict"] is Verdict.UNDECIDED]
    bad = [line(row) for row in rows if row["verdict"] in (Verdict.WORSE, Verdict.MISSING)]
    bad += [f"FAILED {text}" for text in failures]
    heading = layout("median (least-most)", "this build", f"release {LAST_RELEASE}", "cost to release", "")
    lines = [heading.rstrip(), *map(line, rows), ""]
    lines += ["Undecided, so these might be worse:", *undecided] if undecided else []
    lines += ["Worse, or not measured:", *bad] if bad else []
    lines += [] if undecided or bad else [f"Nothing is worse by {SAME_BELOW - 1:.0%} or more."]
    return Result({"release": str(LAST_RELEASE), "rows": rows, "failures": failures}, lines, is_good=not bad)


@benchmark("compare")
@click.argument("names", nargs=-1, type=click.Choice(list(PARTS)))
@option("--short", "is_short", is_flag=True, help="Use fewer rows and three short pairs. Much stays undecided.")
@option("--runs", type=click.IntRange(1), help=f"Pairs of runs of each part.  [default: as needed, up to {PAIRS_MAX}]")
def main(names: Sequence[str], is_short: bool, runs: int | None) -> Result:
    """Compare this build with the last release, in all parts or in the named ones. The host should be quiet.

    Each figure gets the ratio of its costs, with its standard error and an interval. It is worse if the interval lies
    above 1, the same if the interval ends below 1.2, and otherwise undecided. A worse figure makes the exit status 1.
    Chance does this to one or two figures in a hundred, so repeat its part.

    \b
    python -m benchmarks.compare
    python -m benchmarks.compare --short
    python -m benchmarks.compare workers steady --runs 20
    """  # noqa: D301 - click reads the \b
    names = list(dict.fromkeys(names or PARTS))
    check_host([name for name in names if name != "workers"])  # Only the manual needs Redis.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    began, figures, failures = time.monotonic(), [], []
    with release_environment() as release:
        for name in names:
            found, failed = measure(name, release, runs, is_short=is_short)
            note("\n".join([f"=== {name}, after {time.monotonic() - began:.0f} s", *report(found, failed).lines]))
            figures += found
            failures += failed
    return report(figures, failures)


if __name__ == "__main__":
    main()
