"""The command line of the benchmark."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import asdict
from functools import partial
from itertools import product
from typing import Any, Final

import click

from benchmarks.figures.tables import merged
from benchmarks.harness.release import LAST_RELEASE, release_environment
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import note
from benchmarks.zones import report
from benchmarks.zones.latency import EVENTS
from benchmarks.zones.layouts import LAYOUTS
from benchmarks.zones.play import Trial
from raftkv.cli.options import FiniteRange
from tests.rigs.distant_zones import missing_for_zones

KINDS: Final = ("outage", "latency")


def _cell(release: Mapping[str, str] | None, trial: Trial) -> dict[str, Any]:
    """A trial that cannot be completed has a `failure` in place of its figures."""
    about = {"kind": trial.kind, "layout": trial.layout, "system": trial.system, "seed": trial.seed}
    note(f"starting: {fields(about)}")
    command = [sys.executable, "-m", "benchmarks.zones.play", json.dumps(asdict(trial))]
    environment = release if trial.system == "release" else None
    ended = subprocess.run(command, stdout=subprocess.PIPE, env=environment, check=False)
    cell = about | ({"failure": f"exit status {ended.returncode}"} if ended.returncode else json.loads(ended.stdout))
    note(fields(cell))
    return cell


def _table(rows: report.Rows) -> Iterator[str]:
    texts = merged([rows])
    widths = [max(map(len, column)) for column in zip(*texts, strict=True)]
    if len(texts) > 1:
        yield ""
        for title, *cells in texts:
            yield "  ".join([title.ljust(widths[0]), *map(str.rjust, cells, widths[1:])])


def _several(flag: str, name: str, choices: Sequence[str], text: str, default: Sequence[str] = ()) -> Any:
    text = f"{text} You can repeat this flag."
    return option(flag, name, type=click.Choice(choices), multiple=True, default=default or choices, help=text)


@benchmark("zones")
@_several("--column", "systems", ("raftkv", "release", "etcd"), "This build, the last release, or etcd.", ["raftkv"])
@_several("--layout", "layouts", list(LAYOUTS), "With names or a tie-breaker, only the outage is measured.")
@_several("--trial", "kinds", KINDS, "What to measure.")
@_several("--event", "events", list(EVENTS), "After what to measure the latency.")
@option("--rounds", type=click.IntRange(1), default=1, help="New clusters for each trial, with other IDs.")
@option("--seed", type=int, help="Decides the members' IDs in the first round.  [default: random]")
@option("--settle-seconds", type=FiniteRange(0), default=60.0, help="Wait after each event.")
@option("--seconds", type=FiniteRange(0.5), default=12.0, help="Length of the outage, and of each measurement.")
@option("--parallel", type=click.IntRange(1), default=1, help="Trials at the same time. They mostly wait.")
def main(
    systems: Sequence[str],
    layouts: Sequence[str],
    kinds: Sequence[str],
    events: Sequence[str],
    rounds: int,
    seed: int | None,
    settle_seconds: float,
    seconds: float,
    parallel: int,
) -> Result:
    """Measure outages and latencies in zones that are 2 and 30 ms apart. A column takes 15 minutes. Needs root.

    \b
    python -m benchmarks.zones --column raftkv --column release --column etcd --parallel 3
    python -m benchmarks.zones --trial outage --layout five --rounds 5
    python -m benchmarks.zones --trial latency --layout distant --event restart
    """  # noqa: D301 - click reads the \b
    if lacking := missing_for_zones() or (None if shutil.which("etcd") else "etcd, for its Go client"):
        raise click.ClickException(f"this benchmark needs {lacking}")
    first = random.randrange(10**6) if seed is None else seed
    trials = [
        Trial(kind, layout, system, first + number, list(events), settle_seconds, seconds)
        for kind, number, layout, system in product(kinds, range(rounds), layouts, systems)
        if LAYOUTS[layout].has_trial(kind, system)
    ]
    if not trials:
        raise click.UsageError("--layout names and tie-breaker need --trial outage, and etcd has no tie-breaker")
    environment = release_environment() if "release" in systems else nullcontext()
    with environment as release, ThreadPoolExecutor(parallel) as pool:
        cells = list(pool.map(partial(_cell, release), trials))
    result = {"release": str(LAST_RELEASE), "cells": cells}
    own = [cell for cell in cells if cell["system"] == "raftkv"]
    slower, faults = (
        [f"{LAYOUTS[cell['layout']].title}, seed {cell['seed']}: {text}" for cell in own for text in check(cell)]
        for check in (report.slower_calls, report.faults)
    )
    lines = [*_table(report.outage_rows(result)), *_table(report.latency_rows(result)), *slower, *faults]
    return Result(result | {"slower": slower, "faults": faults}, lines, is_good=not faults)


if __name__ == "__main__":
    main()
