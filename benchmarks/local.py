"""Run `raftkv bench` on three new nodes of this host."""

from __future__ import annotations

import sys
import time
from contextlib import redirect_stdout

import click

from benchmarks.harness.runner import RESULTS, against_option, fields, setting_of
from benchmarks.harness.systems import note, running
from raftkv.cli.main import run


def _bench(system: str, *flags: str) -> None:
    with running(system) as cluster:
        status = run(["bench", "--endpoints", ",".join(cluster.endpoints.values()), *flags])
    if status:
        sys.exit(status)


@click.command(context_settings={"ignore_unknown_options": True})
@against_option
@click.argument("flags", nargs=-1, type=click.UNPROCESSED)
def main(systems: list[str], flags: tuple[str, ...]) -> None:
    """Run `raftkv bench` with FLAGS on three new nodes, and save its report.

    \b
    python -m benchmarks.local --against etcd
    python -m benchmarks.local --workload put --callers 1000 --batch
    """  # noqa: D301 - click reads the \b
    note(f"machine: {fields(setting_of(systems)['machine'])}")
    folder = RESULTS / f"local-{time.strftime('%Y%m%d-%H%M%S')}"
    folder.mkdir(parents=True, exist_ok=True)
    if "etcd" in systems:
        saved = folder / "etcd.json"
        with saved.open("w") as file, redirect_stdout(file):
            _bench("etcd", *flags, "--write-out=json")
        flags = (f"--compare={saved}", *flags)
    _bench("raftkv", f"--report={folder / 'report.html'}", *flags)


if __name__ == "__main__":
    main()
