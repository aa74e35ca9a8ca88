"""Kill a process at its N-th disk system call, for every N, and open its data.

    python -m tests.storage_faults.crash_points [--every K]        (make crash-points)

The process is `driver.py`. strace counts its calls and kills it before the N-th one takes effect.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE
from tests.rigs.strace import under_strace
from tests.storage_faults import driver

CALLS = ("write", "pwrite64", "fdatasync", "fsync", "rename", "unlink", "ftruncate", "truncate", "fallocate", "mkdir")


RENEWAL_POINTS = [(call, number) for call in ("write", "fsync") for number in (1, 2)]
"""The calls of the child process that writes the start cache."""


def attempt(
    directory: Path, *faults: str, log: str = "/dev/null", only_at: Path | None = None
) -> tuple[list[tuple[str, int]], int, str]:
    """Run the driver. Returns its promises, its exit status, and its last line on stderr."""
    reading, writing = os.pipe()
    command = [sys.executable, "-m", "tests.storage_faults.driver", str(directory), str(writing)]
    strace, *arguments = under_strace(command, *faults, log=log)
    command = [strace, *(() if only_at is None else ("-P", str(only_at))), *arguments]
    with open(reading) as reports:
        done = subprocess.run(command, pass_fds=[writing], stderr=subprocess.PIPE, text=True, check=False)
        os.close(writing)
        promised = [(line.split()[0], int(line.split()[1])) for line in reports if line.endswith("\n")]
    said = done.stderr.strip().splitlines() or [""]
    return promised, done.returncode, said[-1]


def run(directory: Path, *faults: str, log: str = "/dev/null") -> list[tuple[str, int]]:
    """Run the driver and return its promises."""
    return attempt(directory, *faults, log=log)[0]


def count_calls(directory: Path) -> Counter[str]:
    """How often a complete run makes each of the calls on its main thread. It must make every promise."""
    log = directory.parent / "calls"
    driver.donate(Path(f"{directory}.donated"))
    promised = run(directory, *(f"{call}:delay_exit=0" for call in CALLS), log=str(log))
    assert promised[-1] == ("reset", driver.INSTALLED_INDEX), promised
    driver.check(directory, promised)
    lines = [line.split(maxsplit=1) for line in log.read_text().splitlines()]
    main_thread = next(thread for thread, word in lines if word.startswith("fdatasync("))
    words = [word for thread, word in lines if thread == main_thread]
    return Counter(word.partition("(")[0] for word in words if "(" in word and not word.startswith("<"))


def crash_at(directory: Path, donated: Path, call: str, number: int) -> int:
    """Crash once and check the data. Returns the number of promises."""
    shutil.copyfile(donated, f"{directory}.donated")
    promised, status, said = attempt(directory, f"{call}:signal=KILL:when={number}")
    assert status == -signal.SIGKILL, f"the driver was not killed, but ended with {status}: {said}"
    driver.check(directory, promised)
    driver.check(directory, promised)  # Recovered data must survive the next start.
    return len(promised)


def fail_renewal(directory: Path, fault: str) -> None:
    """Inject a fault into the draft of the start cache. The driver must go on, and leave neither a draft nor a cache."""
    promised, status, said = attempt(directory, fault, only_at=directory / "state" / DRAFT_FILE)
    assert (status, promised[-1][0]) == (0, "snapshot"), said
    assert said.startswith(driver.NOT_RENEWED), said
    assert not list(directory.glob(f"state/{CACHE_FILE}*"))
    driver.check(directory, promised)


def crash_points(parent: Path, *, every: int) -> dict[str, list[int]]:
    """Every `every`-th call of a run, over all kinds of calls."""
    counts = count_calls(parent / "counted")
    points = [(call, number) for call in CALLS for number in range(1, counts[call] + 1)]
    chosen: dict[str, list[int]] = {}
    for call, number in points[::every]:
        chosen.setdefault(call, []).append(number)
    return chosen


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--every", type=int, default=1, help="try every K-th point only")
    parser.add_argument("--output", type=Path, default=Path(".raftkv/crash-points"), help="folder of the summary")
    arguments = parser.parse_args()
    began, tried, failures = time.monotonic(), 0, []
    with tempfile.TemporaryDirectory(prefix="raftkv-crash-") as name:
        parent = Path(name)
        (parent / "old").mkdir()
        donated = parent / "donated"
        driver.donate(donated)
        points = crash_points(parent / "old", every=arguments.every)
        total = sum(map(len, points.values()))
        for call, numbers in points.items():
            for number in numbers:
                directory = parent / f"{call}{number}"
                try:
                    crash_at(directory, donated, call, number)
                except Exception as error:
                    failures.append(f"{call} {number}: {type(error).__name__}: {error}")
                shutil.rmtree(directory, ignore_errors=True)
                tried += 1
                print(f"\r{tried} of {total} crash points, {len(failures)} failures", end="", flush=True)  # noqa: T201
        for call, number in RENEWAL_POINTS:
            fail_renewal(parent / f"renewal-{call}{number}", f"{call}:signal=KILL:when={number}")
            tried += 1
    summary = {"tried": tried, "failures": failures, "seconds": round(time.monotonic() - began, 1)}
    summary["points"] = {call: len(numbers) for call, numbers in points.items()}
    arguments.output.mkdir(parents=True, exist_ok=True)
    (arguments.output / "summary.json").write_text(json.dumps(summary, indent=2) + "\n")
    print(f"\n{json.dumps(summary)}")  # noqa: T201
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
