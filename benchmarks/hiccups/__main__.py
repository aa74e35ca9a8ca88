"""The command line of the benchmark of hiccups."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import astuple
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.harness.release import LAST_RELEASE, release_environment
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import note
from benchmarks.hiccups.rows import HICCUP_S, ROWS, lacks
from tests.rigs.hosts import hosts
from tests.rigs.scratch import scratch_directory

COLUMNS: Final = ("raftkv", "release", "etcd")
Cell = dict[str, Any]


def _in_new_cluster(
    column: str, names: Sequence[str], environment: Mapping[str, str] | None, logs: Path | None
) -> Iterator[Cell]:
    """Play rows until one cannot be completed. That one has a `failure` in place of its figures."""
    with hosts(4) as places, tempfile.TemporaryDirectory(dir=scratch_directory()) as path:
        order = json.dumps(["etcd" if column == "etcd" else "raftkv", names, list(map(astuple, places)), path])
        command = places[-1].command("unshare", "--mount", sys.executable, "-m", "benchmarks.hiccups.play", order)
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
            assert process.stdout is not None
            for name in names:
                line = process.stdout.readline()
                figures = json.loads(line) if line else {"failure": f"exit status {process.wait()}"}
                yield {"row": name, "system": column} | figures
                if not line:
                    break
        if logs is not None:
            logs.mkdir(parents=True, exist_ok=True)
            kept = tempfile.mkdtemp(prefix=f"{column}-{names[0]}-", dir=logs)
            for log in Path(path).glob("*.log"):
                shutil.copy(log, kept)


def _column(
    column: str, names: Sequence[str], repeats: int, logs: Path | None, is_interrupted: threading.Event
) -> list[Cell]:
    cells = []
    groups = [(layout, list(group)) for layout, group in groupby(names, lambda name: ROWS[name].layout)]
    with release_environment() if column == "release" else nullcontext() as environment:
        for layout, group in groups * repeats:
            left = [] if (column, layout) == ("etcd", "pair") else list(group)
            while left and not is_interrupted.is_set():
                for cell in _in_new_cluster(column, tuple(left), environment, logs):
                    left.remove(cell["row"])
                    cells.append(cell)
                    note(_with_errors(cell))
    return cells


def _with_errors(cell: Cell) -> str:
    lines = [fields({name: value for name, value in cell.items() if name != "errors"})]
    for kind, errors in cell.get("errors", {}).items():
        by_text = defaultdict(list)
        for error, count in sorted(errors.items()):
            client, _, text = error.partition(": ")
            by_text[" ".join(text.split())].append(f"{count} {client}")
        lines += [f"    {kind}: {text}\n        {'; '.join(clients)}" for text, clients in by_text.items()]
    return "\n".join(lines)


def _counts(cells: Sequence[Cell]) -> str:
    """Return the repeats of a cell as "failed / ended (in flight)", each from the least to the most."""

    def span(kind: str) -> str:
        values = sorted(cell[kind] for cell in cells)
        return str(values[0]) if values[0] == values[-1] else f"{values[0]}-{values[-1]}"

    if not cells:
        return "-"
    if any("failure" in cell for cell in cells):
        return "round failed"
    return f"{span('failed')} / {span('ended')}" + ("" if span("in_flight") == "0" else f" ({span('in_flight')})")


def _table(cells: Sequence[Cell], names: Sequence[str], columns: Sequence[str]) -> list[str]:
    line = ("{:<40}" + "{:>22}" * len(columns)).format
    lines = [
        f"failed calls / ended waiters (calls in flight at a stopping member); a hiccup lasts {HICCUP_S:g} s",
        line("", *columns),
    ]
    for name in names:
        repeats = ([cell for cell in cells if (cell["row"], cell["system"]) == (name, one)] for one in columns)
        lines.append(line(ROWS[name].title, *map(_counts, repeats)))
    return lines


@benchmark("hiccups")
@option(
    "--row",
    "rows",
    multiple=True,
    type=click.Choice(list(ROWS)),
    help="Row to measure; you can repeat this flag.  [default: all rows]",
)
@option(
    "--column",
    "systems",
    multiple=True,
    type=click.Choice(COLUMNS),
    default=["raftkv"],
    help=f"This build, the last release ({LAST_RELEASE}) or etcd; you can repeat this flag. They run at the same time.",
)
@option("--repeats", type=click.IntRange(1), default=1, help="Number of runs of each row, each in a new cluster.")
@option("--logs", type=click.Path(file_okay=False, path_type=Path), help="Keep the members' logs in this directory.")
def main(rows: tuple[str, ...], systems: tuple[str, ...], repeats: int, logs: Path | None) -> Result:
    """Count the failed calls and the ended watches, leases, locks and campaigns of hiccups and maintenance.

    \b
    python -m benchmarks.hiccups --row disk-all --row restart --logs logs
    python -m benchmarks.hiccups --column raftkv --column release --column etcd
    """  # noqa: D301 - click reads the \b
    if missing := lacks():
        raise click.ClickException(f"this benchmark needs {missing}")
    names, columns = [name for name in ROWS if name in rows or not rows], list(dict.fromkeys(systems))
    is_interrupted = threading.Event()
    with ThreadPoolExecutor(len(columns)) as pool:
        try:
            running = [pool.submit(_column, column, names, repeats, logs, is_interrupted) for column in columns]
            cells = [cell for column in running for cell in column.result()]
        finally:
            is_interrupted.set()
    is_good = not any("failure" in one or one["failed"] or one["ended"] for one in cells if one["system"] == "raftkv")
    return Result({"release": str(LAST_RELEASE), "cells": cells}, _table(cells, names, columns), is_good=is_good)


if __name__ == "__main__":
    main()
