"""Time every public call, command and JSON route at two sizes, and mark those that cost too much."""

from __future__ import annotations

import gc
import logging
import random
from collections.abc import Sequence
from fnmatch import fnmatch
from typing import Final

import click

from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note
from benchmarks.interfaces.marks import START, Mark, Measured, marks_of
from benchmarks.interfaces.rig import ROWS, measure, node_of
from benchmarks.interfaces.trial import INTERFACES, ROUNDS, Row

WORST_COUNT: Final = 5
HEADINGS: Final = ("feature", "interface", "small, µs", "large, µs", "of it the node", "wall, µs", "marks")


def chosen_rows(patterns: Sequence[str], interfaces: Sequence[str]) -> list[Row]:
    """Return the matching rows, and those that they are compared with, with the rows of each feature together."""
    features = {row.feature for row in ROWS}
    for pattern in patterns:
        if not any(fnmatch(feature, pattern) for feature in features):
            raise click.BadParameter(f"no feature matches {pattern!r}; there are: {', '.join(sorted(features))}")
    rows = [row for row in ROWS if row.interface in interfaces and any(fnmatch(row.feature, one) for one in patterns)]
    if not rows:
        raise click.BadParameter("these interfaces have none of these features")
    wanted = {(row.feature, row.interface) for row in rows}
    wanted |= {(row.neighbour.feature, row.interface) for row in rows if row.neighbour}
    wanted |= {START for row in rows if row.interface == "command"}
    order = [row.feature for row in ROWS]
    return sorted(
        (row for row in ROWS if (row.feature, row.interface) in wanted), key=lambda row: order.index(row.feature)
    )


def _table(marked: Sequence[tuple[Measured, list[Mark]]]) -> list[str]:
    lines = ["", f"| {' | '.join(HEADINGS)} |", "|---|---|---:|---:|---:|---:|---|"]
    for (row, small, large), marks in marked:
        times = (
            f"{us:,.{0 if us >= 100 else 1}f}" for us in (small.cpu_us, large.cpu_us, large.node_us, large.wall_us)
        )
        lines.append(f"| {' | '.join((row.feature, row.interface, *times, '; '.join(map(str, marks))))} |")
    return lines


@benchmark("interfaces")
@option("--feature", "patterns", multiple=True, default=["*"], help="A feature, or a pattern such as 'list-*'.")
@option("--interface", "interfaces", multiple=True, type=click.Choice(INTERFACES), default=INTERFACES)
@option("--size", type=click.IntRange(ROUNDS), default=100, help="The small size. The large one is ten times that.")
@option("--seed", type=int, help="Repeat the keys and options of an earlier run.  [default: a new one]")
def main(patterns: Sequence[str], interfaces: Sequence[str], size: int, seed: int | None) -> Result:
    """Measure the CPU time of the client and the node for each unit of work: a call, or one of its keys or jobs.

    \b
    python -m benchmarks.interfaces
    python -m benchmarks.interfaces --feature 'list-*' --interface blocking --size 1000 --seed 7
    """  # noqa: D301 - click reads the \b
    rows, table = chosen_rows(patterns, interfaces), []
    seed = random.randrange(10**6) if seed is None else seed
    note(f"seed {seed}")
    logging.getLogger("raftkv").addHandler(logging.NullHandler())  # Jobs fail on purpose.
    with node_of(size) as small, node_of(10 * size) as large:
        gc.freeze()
        for row in rows:
            note(f"{row.feature}: {row.interface}")
            table.append(Measured(row, measure(row, small, seed), measure(row, large, seed)))
    marked = [(one, marks_of(one, table)) for one in table]
    worst = sorted((pair for pair in marked if pair[1]), key=lambda pair: -pair[1][0].excess)
    figures = [
        {"feature": row.feature, "interface": row.interface, "small": at_small._asdict(), "large": at_large._asdict()}
        | {"marks": list(map(str, marks))}
        for (row, at_small, at_large), marks in marked
    ]
    lines = [f"seed {seed}, sizes {size} and {10 * size}", *_table(marked)]
    if worst:
        lines += ["", f"Marked rows: {len(worst)} of {len(table)}. The worst:", *_table(worst[:WORST_COUNT])]
    return Result({"seed": seed, "size": size, "rows": figures}, lines)


if __name__ == "__main__":
    main()
