"""The command line of every benchmark: it describes the host, saves and prints the result, and sets the exit status."""

from __future__ import annotations

import functools
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click

from benchmarks.harness import measure
from benchmarks.harness.known_failures import Failure, limit_of
from benchmarks.harness.systems import note
from raftkv.version import __version__

RESULTS = Path(__file__).parents[1] / "results"


@dataclass(frozen=True)
class Result:
    """The result of a benchmark.

    Attributes:
        figures: fields of the JSON object.
        lines: text to print without --json.
        is_good: False makes the exit status 1.
        chart: writes an SVG to the given path.
        failures: each one makes the exit status 1, unless `benchmarks.harness.known_failures` lists it.
    """

    figures: dict[str, Any]
    lines: Sequence[str]
    is_good: bool = True
    chart: Callable[[Path], object] | None = None
    failures: Sequence[Failure] = ()


def benchmark(name: str) -> Callable[[Callable[..., Result]], click.Command]:
    """Turn a function with click options into a command with --json. `name` begins the names of its result files."""

    def decorate(run: Callable[..., Result]) -> click.Command:
        @click.command()
        @click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
        @functools.wraps(run)
        def command(as_json: bool, **options: Any) -> None:
            setting = setting_of([*options.get("systems", ()), options.get("system", "raftkv")])
            result = run(**options)
            checks = [asdict(one) | {"limit": limit_of(name, one)} for one in result.failures]
            saved = {"command": sys.argv[1:]} | setting | result.figures | {"failed_checks": checks}
            text = json.dumps(saved, indent=1, default=asdict)
            RESULTS.mkdir(exist_ok=True)
            path = RESULTS / f"{name}-{time.strftime('%Y%m%d-%H%M%S')}.json"
            path.write_text(text + "\n")
            if result.chart is not None:
                result.chart(path.with_suffix(".svg"))
            head = [f"{title}: {fields(values)}" for title, values in setting.items()]
            click.echo(text if as_json else "\n".join([*head, *result.lines]))
            for check in checks:
                note(_failure_text(check))
            note(f"saved in {path}{', with a chart beside it' if result.chart else ''}")
            sys.exit(0 if result.is_good and all(check["limit"] for check in checks) else 1)

        return command

    return decorate


def _failure_text(check: dict[str, Any]) -> str:
    what = f"{check['case']}: {check['figure']}: {check['value']:g}"
    return f"known failure: {what}; see {check['limit']}" if check["limit"] else f"NEW FAILURE: {what}"


def fields(values: dict[str, Any]) -> str:
    """Return names and values on one line."""
    return "  ".join(f"{name} {value}" for name, value in values.items())


def setting_of(systems: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Describe the host and the versions of these systems."""
    return {"machine": measure.machine(), "versions": _versions(systems)}


def _versions(systems: Sequence[str]) -> dict[str, str]:
    found = {"raftkv": __version__}
    if "etcd" in systems:
        if (program := shutil.which("etcd")) is None:
            raise click.ClickException("no etcd on the PATH (Debian: apt install etcd-server)")
        answer = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
        found["etcd"] = answer.stdout.splitlines()[0].removeprefix("etcd Version: ")
        note(f"using etcd {found['etcd']} from {program}, the first on the PATH")
    return found


# Options


def numbers(_ctx: click.Context, _parameter: click.Parameter, value: str) -> list[int]:
    """Read ``1,16,64``."""
    try:
        found = [int(word) for word in value.split(",")]
    except ValueError:
        raise click.BadParameter(f"{value!r} is not a list of numbers such as 1,16,64") from None
    if min(found) < 1:
        raise click.BadParameter(f"{min(found)} is less than 1")
    return found


def _systems(_ctx: click.Context, _parameter: click.Parameter, against: str | None) -> list[str]:
    return ["raftkv"] if against is None else ["raftkv", against]


option = functools.partial(click.option, show_default=True)
against_option = option(
    "--against",
    "systems",
    type=click.Choice(["etcd"]),
    callback=_systems,
    help="Also measure this system, alternately with raftkv. Its program is the first of that name on the PATH.",
)
