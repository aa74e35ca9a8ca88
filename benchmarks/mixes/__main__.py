"""The command line of the benchmark of mixes."""

from __future__ import annotations

import random
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from typing import Final

import click

from benchmarks.harness.measure import python_name, wait_until_quiet
from benchmarks.harness.release import LAST_RELEASE, release_command
from benchmarks.harness.runner import Result, benchmark, numbers, option
from benchmarks.harness.systems import COMMANDS, note, turns
from benchmarks.mixes.report import Cell, cells_of, lines
from benchmarks.mixes.rig import CALLERS_MAX, MIXES, Load, Turn, built_program, running_load
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import SERVE
from tests.rigs.production import production
from tests.rigs.production_secret import production_with_secret
from tests.rigs.scratch import scratch_directory

SYSTEMS: Final = ("raftkv", "secret", "python", "release", "etcd")
PAIRS: Final = 48
"""On a shared host, neighbouring turns differ by about 12 %. So many pairs leave a standard error below 2 %."""


@contextmanager
def _running_loads(systems: Sequence[str], python: str | None) -> Iterator[dict[str, Load]]:
    commands = COMMANDS | {"secret": SERVE}
    if python is not None:
        commands["python"] = [str(Path(python).absolute()), *SERVE[1:]]
    with built_program() as program, ExitStack() as stack:
        loads = {}
        for system in systems:
            command = stack.enter_context(release_command()) if system == "release" else commands[system]
            installed = production_with_secret if system == "secret" else production
            site = stack.enter_context(installed(command, parent=scratch_directory()))
            loads[system] = stack.enter_context(running_load(program, site))
            wait_until_quiet(site.cluster)
            note(f"{system}: the members are the processes {' '.join(map(str, loads[system].member_pids))}")
        yield loads


def _measure(loads: Mapping[str, Load], mix: str, callers: int, seconds: float, seeds: Sequence[int]) -> list[Cell]:
    """Give each system a turn for each seed. The first turn only warms up, unless it has errors."""
    note(f"{mix}, callers: {callers}")
    found: dict[str, list[Turn]] = {system: [] for system in loads}
    order = random.Random(seeds[0]).sample(list(loads), len(loads))
    for number, system in turns(order, len(seeds)):
        found[system].append(loads[system].run_turn(mix, callers, seconds, seeds[number]))
    first = 0 if any(own[0].errors for own in found.values()) else 1
    return cells_of(mix, callers, {system: own[first:] for system, own in found.items()})


@benchmark("mixes")
@option("--mix", "mixes", type=click.Choice(list(MIXES)), multiple=True, help="Repeatable.  [default: all]")
@option("--column", "systems", type=click.Choice(SYSTEMS), multiple=True, default=["raftkv"], help="Repeatable.")
@option("--python", type=click.Path(exists=True, dir_okay=False), help="The interpreter of the column `python`.")
@option("--callers", default="1,64", callback=numbers, help=f"Numbers of concurrent callers, up to {CALLERS_MAX}.")
@option("--seconds", type=FiniteRange(0.01), default=0.25, help="Length of a turn.")
@option("--pairs", type=click.IntRange(1), default=PAIRS, help="Turns of each column, for each row.")
@option("--seed", type=int, help="Determines the keys and options.  [default: random]")
def main(
    *,
    mixes: Sequence[str],
    systems: Sequence[str],
    python: str | None,
    callers: list[int],
    seconds: float,
    pairs: int,
    seed: int | None,
) -> Result:
    """Measure mixes of requests from etcd's Go client, with random keys, deadlines, mutual TLS and a user.

    The clusters of all columns keep running, and get the load in many short turns. Each turn forms a pair with the
    neighbouring one of the last column. A ratio is the geometric mean of the pairs, with its standard error. The other
    figures are medians. By default, each row takes 12 s for each column.

    The column `secret` is raftkv with a secret instead of its own certificates, and `python` is raftkv in the virtual
    environment of --python. The exit status is 1 if raftkv fails a call or gives a wrong answer. It needs Debian's
    golang-go and golang-etcd-server-dev, and `release` a full clone.

    \b
    python -m benchmarks.mixes --column raftkv --column release --mix put --mix watch --callers 64
    python -m benchmarks.mixes --column raftkv --column release --column etcd --pairs 8
    """  # noqa: D301 - click reads the \b
    if ("python" in systems) != (python is not None):
        raise click.UsageError("--column python and --python need each other")
    if max(callers) > CALLERS_MAX:
        raise click.BadParameter(f"{max(callers)} is not in the range 1 to {CALLERS_MAX}", param_hint="'--callers'")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    seed = random.getrandbits(31) if seed is None else seed
    about = {"release": str(LAST_RELEASE), "seed": seed, "other_python": python and python_name(python)}
    seeds = random.Random(seed)
    cells = []
    with _running_loads(list(dict.fromkeys(systems)), python) as loads:
        for count, mix in dict.fromkeys(product(callers, mixes or MIXES)):
            cells += _measure(loads, mix, count, seconds, [seeds.getrandbits(31) for _ in range(1 + pairs)])
    is_good = not any(cell["errors"] for cell in cells if cell["system"] == "raftkv")
    return Result(about | {"cells": cells}, list(lines(cells)), is_good)


if __name__ == "__main__":
    main()
