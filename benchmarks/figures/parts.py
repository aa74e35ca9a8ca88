"""The benchmarks behind the manual's figures, and how one of them is run."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

STOP_S: Final = 15.0
"""Time for an interrupted benchmark to stop its nodes, and to unmount their disks."""


@dataclass(frozen=True)
class Part:
    """One run of a benchmark.

    Attributes:
        seconds: its usual duration on two cores.
        common: the benchmark's name, and the arguments of both sizes.
    """

    seconds: int
    common: str
    full: str
    quick: str

    def command(self, *, is_quick: bool) -> str:
        return f"benchmarks.{self.common} {self.quick if is_quick else self.full}".strip()


def _each(flag: str, values: str) -> str:
    return " ".join(f"{flag}={value}" for value in values.split())


_FAILOVER: Final = "failover --against=etcd --brief"
_OTHER_FAULTS: Final = _each("--fault", "sigterm disk-stall cut-peers mute deaf")
_CALLS: Final = _each(
    "--call",
    "range-100 get-serializable compare-and-put txn-100-puts txn-read-only lease-grant lease-renewal",
)

PARTS: Final = {
    "outages": Part(80, f"{_FAILOVER} --load=idle --fault=kill --fault=sigstop", "--rounds=4", "--rounds=1"),
    "steady": Part(60, "ordinary.steady --against=etcd", "--seconds=3 --repeats=3", "--seconds=0.5 --repeats=1"),
    "workers": Part(45, "ordinary.workers --against=redis", "--seconds=1 --repeats=3", "--seconds=0.1 --repeats=1"),
    "sustained": Part(
        175,
        "soak --against=etcd --operation=put --trial=flood",
        "--minutes=1 --every=5 --compact-every=10 --flood-seconds=12 --wait-seconds=15",
        "--minutes=0.04 --every=0.5 --compact-every=1 --flood-seconds=1 --wait-seconds=1 --keys=1000",
    ),
    "lasting": Part(
        780,
        "failover --against=etcd",
        "--lasting=all --rounds=2",
        "--lasting=hanging-disk --lasting=far-voter --rounds=1 --seconds=2.5",
    ),
    "other-outages": Part(90, f"{_FAILOVER} --load=idle {_OTHER_FAULTS}", "--rounds=2", "--rounds=1"),
    "throughput": Part(
        60,
        "throughput --against=etcd --operation=put --operation=get --generator=h2load --generator=client --repeats=1",
        "--connections=1x1,100x10 --callers=1000 --seconds=2 --warm-up=0.5",
        "--connections=1x1 --callers=2 --seconds=1 --warm-up=0.5",
    ),
    "fires": Part(30, "disaster fires --with-backup --seconds=1", "--count=3 --rate=2000", "--count=1 --rate=100"),
    "keys": Part(35, "growth --against=etcd --seconds=1", "--keys=300000", "--keys=1000"),
    "calls": Part(40, f"calls --against=etcd {_CALLS} --repeats=1", "--seconds=2", "--seconds=0.5"),
    "jobs": Part(20, "job_queue --finished=0 --backlog=0 --repeats=1", "--seconds=2", "--seconds=0.2"),
    "loaded-outages": Part(45, f"{_FAILOVER} --load=half --fault=kill", "--rounds=2", "--rounds=1"),
}
"""The most important ones come first, in case the time runs out."""


def run(command: str, path: Path, setting: dict[str, Any], limit_s: float) -> str | None:
    """Run a module that prints JSON, and save its result, also a bad one. Returns the reason if it has failed."""
    if limit_s <= 0:
        return "no time was left"
    began = time.monotonic()
    words = [sys.executable, "-m", *command.split(), "--json"]
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0) as process:
        try:
            output, _ = process.communicate(timeout=limit_s)
        except subprocess.TimeoutExpired:
            return f"stopped after {limit_s:.0f} s"
        finally:
            _end_group(process)
    try:
        result = json.loads(output)
    except ValueError:
        return f"exit status {process.returncode}, without a result"
    about = {"command": f"python -m {command}", "took_s": round(time.monotonic() - began), "status": process.returncode}
    path.write_text(json.dumps(setting | result | about, indent=1) + "\n")
    return f"exit status {process.returncode}, see {path}" if process.returncode else None


def _end_group(process: subprocess.Popen[bytes]) -> None:
    """End a benchmark and its children, which would disturb the next one."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_S)
        os.killpg(process.pid, signal.SIGKILL)
