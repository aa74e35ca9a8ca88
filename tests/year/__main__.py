"""Run a year's worth of work, and compare rate, memory and disk at its beginning and its end."""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from tests.rigs.scratch import scratch_directory
from tests.year.hosts import Month, run_year

MONTHS = 12
RATE_SHARE_MIN = 0.8
GROWTH_MAX = 1.25
JUDGED_JOBS_MIN = 1_000_000
"""In a shorter run, the log and the database are still growing to their usual sizes."""


def show(number: int, month: Month) -> None:
    print(  # noqa: T201
        f"month {number} of {MONTHS}: {month.jobs_per_s:,} jobs/s, member {month.member_mib} MiB, "
        f"application {month.application_mib} MiB, disk {month.disk_mib} MiB",
        flush=True,
    )


def changes(months: list[Month]) -> list[str]:
    """Describe the figures that are worse in the last quarter than in the first one."""
    found = []
    for name in ("jobs_per_s", "member_mib", "application_mib", "disk_mib"):
        first, last = (statistics.median(getattr(one, name) for one in part) for part in (months[:3], months[-3:]))
        if last < RATE_SHARE_MIN * first if name == "jobs_per_s" else last > GROWTH_MAX * first:
            found.append(f"{name} has changed from {first} to {last}")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.year", description=__doc__, epilog="example: make year JOBS=100000"
    )
    parser.add_argument("--jobs", type=int, default=10_000_000, help="number of jobs (default: ten million)")
    parser.add_argument("--quota", default="64MB", help="quota of the members (default: 64MB)")
    arguments = parser.parse_args()
    if arguments.jobs < MONTHS:
        parser.error(f"--jobs must be at least {MONTHS}")
    with tempfile.TemporaryDirectory(dir=scratch_directory()) as directory:
        months = run_year(
            Path(directory).resolve(), jobs=arguments.jobs, months=MONTHS, quota=arguments.quota, report=show
        )
    print("nothing was lost or completed twice")  # noqa: T201
    if arguments.jobs < JUDGED_JOBS_MIN:
        print(f"rate, memory and disk are compared only with at least {JUDGED_JOBS_MIN:,} jobs")  # noqa: T201
    elif found := changes(months):
        sys.exit("; ".join(found))


if __name__ == "__main__":
    main()
