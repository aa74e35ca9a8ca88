"""The command line of `make figures`."""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Sequence
from pathlib import Path

import click

from benchmarks.failover import minority
from benchmarks.figures import pages
from benchmarks.figures.parts import PARTS, STOP_S, run
from benchmarks.harness.runner import RESULTS, option, setting_of
from benchmarks.harness.systems import note
from raftkv.cli.options import FiniteRange

ROOT = Path(__file__).parents[2]
_PROGRAMS = {"workers": "redis-server", "throughput": "h2load", "calls": "h2load", "other-outages": "strace"}


def check_host(names: Sequence[str]) -> None:
    """Refuse at once what would fail later, or would leave out rows."""
    missing = {program for name, program in _PROGRAMS.items() if name in names and not shutil.which(program)}
    if "lasting" in names:
        missing.update(filter(None, map(minority.lacks, minority.NAMES)))
    if missing:
        raise click.ClickException(f"these parts need {', '.join(sorted(missing))}: see benchmarks/README.md")


def measure(names: Sequence[str], results: Path, limit_s: float, *, is_quick: bool) -> dict[str, str]:
    """Run the parts one after the other, and return the reason for each that has failed."""
    began, failures = time.monotonic(), {}
    check_host(names)
    setting = setting_of(["raftkv", "etcd"])
    for number, name in enumerate(names):
        command, used_s = PARTS[name].command(is_quick=is_quick), time.monotonic() - began
        ahead = "" if is_quick else f", about {sum(PARTS[later].seconds for later in names[number:])} s to go"
        note(f"=== {number + 1}/{len(names)} {name}, after {used_s:.0f} s{ahead}: python -m {command}")
        allowed_s = min(1.5 * PARTS[name].seconds + 60, limit_s - used_s - STOP_S)
        if failure := run(command, results / f"{name}.json", setting, allowed_s):
            failures[name] = failure
            note(f"=== {name} has failed: {failure}")
    note(f"=== measured for {time.monotonic() - began:.0f} s; the results are in {results}")
    return failures


@click.command(epilog=f"Parts: {', '.join(PARTS)}.")
@click.argument("names", nargs=-1, type=click.Choice(list(PARTS)), metavar="[PART]...")
@option("--quick", "is_quick", is_flag=True, help="Try tiny sizes, and write copies of the pages beside the results.")
@option("--render", "only_renders", is_flag=True, help="Measure nothing, and write the pages from the saved results.")
@option("--minutes", type=FiniteRange(1), default=30, help="Time limit. Parts that do not fit into it fail.")
def main(names: Sequence[str], is_quick: bool, only_renders: bool, minutes: float) -> None:
    """Measure all figures of the manual, or only some parts, and write them into README.md and docs/.

    The host should be quiet. After a failed part, the others still run, and the exit status is 1.
    """
    if names and only_renders:
        raise click.UsageError("--render writes all saved results: name no part")
    for number in (signal.SIGINT, signal.SIGTERM):  # In the background of a script, the parts would ignore SIGINT.
        signal.signal(number, signal.default_int_handler)
    results = RESULTS / ("figures-quick" if is_quick else "figures")
    results.mkdir(parents=True, exist_ok=True)
    failures = {} if only_renders else measure(names or list(PARTS), results, 60 * minutes, is_quick=is_quick)
    if saved := pages.saved_results(results):
        for page in pages.write(saved, ROOT, results if is_quick else ROOT):
            note(f"wrote {page}")
    if failures:
        reasons = "".join(f"\n  {name}: {reason}" for name, reason in failures.items())
        again = " ".join(["--quick"] * is_quick + list(failures))
        raise click.ClickException(f"parts have failed:{reasons}\nTo repeat them: make figures ARGS='{again}'")
    if not saved:
        raise click.ClickException(f"there are no results in {results}: run `make figures` first")


if __name__ == "__main__":
    main()
