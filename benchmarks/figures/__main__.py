"""The command line of `make figures`."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Sequence
from pathlib import Path

import click

from benchmarks.figures import pages
from benchmarks.figures.parts import LIMIT_MINUTES, PARTS, STOP_S, NoResult, check_host, order_of_runs, run
from benchmarks.figures.tables import Json
from benchmarks.harness.runner import RESULTS, option, setting_of
from benchmarks.harness.systems import note
from raftkv.cli.options import FiniteRange

ROOT = Path(__file__).parents[2]


def measure(
    names: Sequence[str], results: Path, limit_s: float, repeats: int | None, *, is_quick: bool
) -> dict[str, str]:
    """Run the parts, and save their runs. Returns the reason for each part that has failed."""
    began, failures = time.monotonic(), {}
    check_host(names)
    setting = setting_of(["raftkv", "etcd"])
    order = order_of_runs(names, repeats)
    runs: dict[str, list[Json]] = {name: [] for name in names}
    for position, (name, number) in enumerate(order):
        part, path = PARTS[name], results / f"{name}.json"
        command, used_s = part.command(is_quick=is_quick), time.monotonic() - began
        left_s = sum(PARTS[later].seconds for later, _ in order[position:])
        ahead = "" if is_quick else f", about {left_s} s to go"
        note(f"=== {name} {number}/{repeats or part.repeats}, after {used_s:.0f} s{ahead}: python -m {command}")
        run_s = min(2 * part.seconds + 60, limit_s - used_s - STOP_S)
        try:
            result = run(command, run_s)
        except NoResult as error:
            failures[name] = str(error)
            note(f"=== {name} has failed: {error}")
            continue
        runs[name].append(setting | result)
        path.write_text(json.dumps(runs[name], indent=1) + "\n")
        if result["status"]:
            failures[name] = f"exit status {result['status']}, see {path}"
    note(f"=== measured for {time.monotonic() - began:.0f} s; the results are in {results}")
    return failures


@click.command(epilog=f"Parts: {', '.join(PARTS)}.")
@click.argument("names", nargs=-1, type=click.Choice(list(PARTS)), metavar="[PART]...")
@option("--quick", "is_quick", is_flag=True, help="Try tiny sizes, and write copies of the pages beside the results.")
@option("--render", "only_renders", is_flag=True, help="Measure nothing, and write the pages from the saved results.")
@option("--minutes", type=FiniteRange(1), default=LIMIT_MINUTES, help="Limit after which parts fail.")
@option("--repeats", type=click.IntRange(1), help="Runs of each part.  [default: 1 to 5, or 1 with --quick]")
def main(names: Sequence[str], is_quick: bool, only_renders: bool, minutes: float, repeats: int | None) -> None:
    """Measure all tables of the manual, or only some parts, and write them into README.md and docs/.

    The host should be quiet. After a failed part, the others still run, and the exit status is 1.
    """
    if names and only_renders:
        raise click.UsageError("--render writes all saved results: name no part")
    for number in (signal.SIGINT, signal.SIGTERM):  # In the background of a script, the parts would ignore SIGINT.
        signal.signal(number, signal.default_int_handler)
    results = RESULTS / ("figures-quick" if is_quick else "figures")
    results.mkdir(parents=True, exist_ok=True)
    repeats = repeats or (1 if is_quick else None)
    names = names or list(PARTS)
    failures = {} if only_renders else measure(names, results, 60 * minutes, repeats, is_quick=is_quick)
    if saved := pages.saved_results(results):
        for page in pages.write(saved, ROOT, results if is_quick else ROOT, names):
            note(f"wrote {page}")
    if failures:
        reasons = "".join(f"\n  {name}: {reason}" for name, reason in failures.items())
        again = " ".join(["--quick"] * is_quick + list(failures))
        raise click.ClickException(f"parts have failed:{reasons}\nTo repeat them: make figures ARGS='{again}'")
    if not saved:
        raise click.ClickException(f"there are no results in {results}: run `make figures` first")


if __name__ == "__main__":
    main()
