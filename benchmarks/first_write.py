"""Measure the time from `pip install` to the first replicated write on three hosts that run the same three lines of
Python.

The benchmark builds a wheel, installs it in a new virtual environment, and runs the program in three network
namespaces. The three hosts share one installation, because real hosts would run `pip install` at the same time. The
benchmark needs root and a package index.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
import venv
from collections.abc import Callable
from pathlib import Path

from benchmarks.harness.runner import Result, benchmark, fields
from benchmarks.harness.systems import note
from tests.rigs.hosts import hosts
from tests.rigs.scratch import scratch_directory

HOSTS = 3
PROGRAM = """
import raftkv
with raftkv.member("data", join="10.0.0.1,10.0.0.2,10.0.0.3", secret="../cluster.secret") as kv:
    kv.put("config/mode", "blue")
    print(len(kv.members()), flush=True)
    input()
"""


def first_writes(python: str, scratch: Path, clock: Callable[[], float]) -> list[float]:
    """Run the program on all hosts, and return the time of each host's first write."""
    subprocess.run(
        [python, "-m", "raftkv", "secret", "create", scratch / "cluster.secret"], capture_output=True, check=True
    )
    with hosts(HOSTS) as found:
        directories = [scratch / host.address for host in found]
        for directory in directories:
            directory.mkdir()
        running = [
            subprocess.Popen(host.command(python, "-c", PROGRAM), cwd=at, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            for host, at in zip(found, directories, strict=True)
        ]
        times = []
        for process in running:
            assert process.stdout is not None
            if not process.stdout.readline():
                raise SystemExit("the program has failed")
            times.append(clock())
        for process in running:
            process.communicate(b"\n")
    return times


@benchmark("first_write")
def main() -> Result:
    """Measure the time from `pip install` to the first replicated write on three hosts.

    \b
    python -m benchmarks.first_write
    python -m benchmarks.first_write --json
    """  # noqa: D301 - click reads the \b
    with tempfile.TemporaryDirectory(dir=scratch_directory(), ignore_cleanup_errors=True) as scratch:
        wheels = Path(scratch).absolute() / "wheels"
        build = ["-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "--wheel-dir", str(wheels), "."]
        subprocess.run([sys.executable, *build], check=True)
        (wheel,) = wheels.iterdir()
        venv.create(Path(scratch) / "venv", with_pip=True)
        python = str(Path(scratch).absolute() / "venv/bin/python")
        begin = time.monotonic()
        install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", f"{wheel}[server]"]
        subprocess.run([python, *install], check=True)
        installed_s = time.monotonic() - begin
        note(f"installed after {installed_s:.1f} s")
        times = first_writes(python, Path(scratch), lambda: time.monotonic() - begin)

    seconds = {"installed_s": installed_s, "first_write_s": min(times), "last_s": max(times)}
    figures = {name: round(value, 1) for name, value in seconds.items()}
    return Result(figures, [fields(figures)])


if __name__ == "__main__":
    main()
