"""The command line of the benchmark of fleets."""

from __future__ import annotations

import asyncio
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.fleet.rig import LIMIT_S, Outcome, Shape, running_fleet
from benchmarks.fleet.scenarios import SCENARIOS, Scenario, stay_idle, title_of
from benchmarks.harness.release import LAST_RELEASE, release_command
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, note, turns
from raftkv.cli.options import FiniteRange
from raftkv.errors import RequestError
from raftkv.lab.cluster import SERVE
from raftkv.lab.errors import LabError

SYSTEMS: Final = ("raftkv", "secret", "release", "etcd")
Cell = dict[str, Any]


async def _play(
    scenario: Scenario, shape: Shape, command: Sequence[str], limit_s: float, logs: Path | None, *, has_secret: bool
) -> Outcome:
    async with running_fleet(shape, command, has_secret=has_secret) as fleet:
        try:
            return await fleet.measure(scenario.fault, limit_s=limit_s, with_writes=scenario.fault is not stay_idle)
        finally:
            if logs is not None:
                logs.mkdir(parents=True, exist_ok=True)
                for name in fleet.names:
                    shutil.copy(fleet.site.cluster.log_path(name), logs)


def _is_good(cell: Cell) -> bool:
    if "failure" in cell or cell["unserved"] or cell["needless_elections"]:
        return False
    return SCENARIOS[cell["scenario"]].may_lose_leases or not cell["lost_leases"]


def _lines(cells: Sequence[Cell], limit_s: float) -> Iterator[str]:
    layout = "  {:<10}{:>11}{:>14}{:>13}{:>11}{:>20}{:>14}{:>13}".format
    headings = (
        "served, s",
        "real ones, s",
        "lost leases",
        "write, s",
        "needless elections",
        "CPU time, s",
        "other cores",
    )
    names = ("served_s", "real_served_s", "lost_leases", "write_s", "needless_elections", "cpu_s", "other_cores")
    for title in dict.fromkeys(cell["title"] for cell in cells):
        yield from ("", title, layout("", *headings))
        for cell in sorted(
            (one for one in cells if one["title"] == title), key=lambda one: SYSTEMS.index(one["system"])
        ):
            if "failure" in cell:
                yield f"  {cell['system']:<10}failed: {cell['failure']}"
            else:
                yield layout(cell["system"], *(f"over {limit_s:g}" if cell[n] is None else cell[n] for n in names))


@benchmark("fleet")
@option("--scenario", "names", type=click.Choice(list(SCENARIOS)), multiple=True, help="Repeatable.  [default: all]")
@option("--column", "systems", type=click.Choice(SYSTEMS), multiple=True, default=["raftkv"], help="Repeatable.")
@option("--clients", type=click.IntRange(1, 5000), help="Modelled clients, instead of the scenario's number.")
@option("--history", type=click.IntRange(0), help="Changes of other keys, instead of the scenario's number.")
@option("--repeats", type=click.IntRange(1), default=1, help="Runs of each scenario and column, in new clusters.")
@option("--limit", "limit_s", type=FiniteRange(1), default=LIMIT_S, help="Seconds to wait for clients after a fault.")
@option("--logs", type=click.Path(file_okay=False, path_type=Path), help="Keep the members' logs in this directory.")
def main(
    names: Sequence[str],
    systems: Sequence[str],
    clients: int | None,
    history: int | None,
    repeats: int,
    limit_s: float,
    logs: Path | None,
) -> Result:
    """Measure how soon many clients are served after a fault, on a cluster with history, mutual TLS and users.

    The exit status is 1 if raftkv leaves a client unserved, has a needless election, or loses a lease while a quorum
    runs. It needs etcdctl, and the column `release` a full clone. The column `secret` is raftkv with a secret.

    \b
    python -m benchmarks.fleet --scenario failover --column raftkv --column etcd
    python -m benchmarks.fleet --scenario rolling --clients 3000 --repeats 5 --logs /tmp/logs
    python -m benchmarks.fleet --column raftkv --column release --column etcd
    """  # noqa: D301 - click reads the \b
    if not shutil.which("etcdctl"):
        raise click.ClickException("no etcdctl on the PATH (Debian: apt install etcd-client)")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sizes = {size: value for size, value in (("clients", clients), ("history", history)) if value is not None}
    cells = []
    with release_command() if "release" in systems else nullcontext() as release:
        for name in names or SCENARIOS:
            shape = replace(SCENARIOS[name].shape, **sizes)
            for turn, system in turns(systems, repeats):
                cell = {"scenario": name, "system": system, "title": title_of(name, shape.clients, shape.history)}
                note(f"{system}: {cell['title']}")
                command = release if system == "release" else COMMANDS.get(system, SERVE)
                own_logs = logs and logs / f"{name}-{system}-{turn + 1}"
                try:
                    figures = asdict(
                        asyncio.run(
                            _play(SCENARIOS[name], shape, command, limit_s, own_logs, has_secret=system == "secret")
                        )
                    )
                except (TimeoutError, LabError, RequestError) as error:
                    figures = {"failure": str(error) or "the members or clients were not ready in time"}
                note(f"  {fields(figures)}")
                cells.append(cell | asdict(shape) | figures)
    is_good = all(_is_good(cell) for cell in cells if cell["system"] == "raftkv")
    return Result(
        {"release": str(LAST_RELEASE), "limit_s": limit_s, "cells": cells}, list(_lines(cells, limit_s)), is_good
    )


if __name__ == "__main__":
    main()
