"""The benchmarks behind the manual's figures, and how one of them is run."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import click

from benchmarks.failover import minority
from benchmarks.hiccups import rows as hiccups
from tests.rigs.distant_zones import missing_for_zones

LIMIT_MINUTES: Final = 90
STOP_S: Final = 15.0
"""Time for an interrupted benchmark to stop its nodes, and to unmount their disks."""


@dataclass(frozen=True)
class Part:
    """One run of a benchmark. Each repeat is a new process with new clusters.

    Attributes:
        seconds: its usual duration on two cores.
        common: the benchmark's name, and the arguments of both sizes.
        repeats: a long part runs once, so that all fit into `LIMIT_MINUTES`.
    """

    seconds: int
    common: str
    full: str
    quick: str
    repeats: int = 3

    def command(self, *, is_quick: bool) -> str:
        return f"benchmarks.{self.common} {self.quick if is_quick else self.full}".strip()


def each(flag: str, values: str) -> str:
    return " ".join(f"{flag}={value}" for value in values.split())


LATENCY_RATE: Final = 200
"""Requests a second at which latencies count. 1,000 saturate two slow cores, so they would show waits for a core."""
ZONES: Final = f"ordinary.steady --rates={LATENCY_RATE} --repeats=1 --round-trip-ms"
SUSTAINED: Final = "--minutes=8 --every=3 --compact-every=6"
"""The second half must be flat. On two slow cores, the file and the index take over two minutes to level off."""
_FAULTS: Final = each("--fault", "kill sigstop sigterm disk-stall cut-peers")
_LASTING: Final = "narrow-link hanging-disk"
_HICCUPS: Final = each("--row", "pause-leader pause-two disk-follower disk-leader disk-all gap-all move-leader restart")
_FLEET_FAULTS: Final = each("--scenario", "history password rolling all-killed idle")
_BOTH: Final = each("--column", "raftkv etcd")
_SMALL_FLEET: Final = "--clients=10 --history=1000"
BACKLOGS: Final = {
    "comparisons": "16 transactions compare the `mod_revision` of the prefix",
    "sorted-ranges": "16 of the Python client read its first key in the order of the values",
    "value-comparisons": "30 compare a value of 1.4 MB 128 times",
    "large-puts": "60 puts of 1.4 MB",
    "steady": "12 callers keep comparing the prefix",
}
MEMORY_LOADS: Final = {
    "large-range": "a range of all data",
    "unread-watches": "1,200 watchers that do not read",
    "unread-gets": "1,000 gets that are not read",
    "large-puts": "900 puts of 1.4 MB at once",
    "stalled-uploads": "600 stalled JSON uploads of 2 MB",
    "refused-watches": "450 watches of 1 MB keys without a login",
    "streams-without-login": "50,000 idle streams without a login",
    "all-at-once": "these and 13 further loads at once",
}
_TINY_TURNS: Final = "--pairs=2 --seconds=0.02"
_TINY_HISTORY: Final = "--keys=100 --versions=200"

PARTS: Final = {
    "fleet": Part(110, f"fleet {_BOTH} --scenario=failover", "", _SMALL_FLEET),
    "mixes": Part(480, f"mixes {_BOTH}", "--pairs=24", _TINY_TURNS, repeats=1),
    "interpreters": Part(
        100,
        "mixes --column=raftkv --column=python --python=.venv/bin/python --callers=64",
        "--pairs=8",
        _TINY_TURNS,
        repeats=1,
    ),
    "outages": Part(55, f"failover --against=etcd --brief --load=idle {_FAULTS} --rounds=1", "", ""),
    "hiccups": Part(100, f"hiccups {_BOTH}", _HICCUPS, "--row=move-leader", repeats=1),
    "steady": Part(
        25, f"ordinary.steady --rates={LATENCY_RATE},1000 --against=etcd --repeats=1", "--seconds=3", "--seconds=0.5"
    ),
    "zones": Part(30, f"{ZONES}=20 --against=etcd", "--seconds=3", "--seconds=0.5"),
    "near-zones": Part(20, f"{ZONES}=2 --against=etcd", "--seconds=3", "--seconds=0.5"),
    "sustained": Part(
        1020,
        "soak --against=etcd --operation=put --trial=flood",
        f"{SUSTAINED} --flood-seconds=7 --wait-seconds=15",
        "--minutes=0.04 --every=0.5 --compact-every=1 --flood-seconds=1 --wait-seconds=1 --keys=1000",
        repeats=1,
    ),
    "workers": Part(20, "ordinary.workers --against=redis --repeats=1", "--seconds=1", "--seconds=0.1"),
    "lasting": Part(
        135,
        "failover --against=etcd --rate=500",
        each("--lasting", _LASTING),
        "--lasting=hanging-disk --at=follower --seconds=6.5",
        repeats=1,
    ),
    "fleet-faults": Part(480, f"fleet {_BOTH}", _FLEET_FAULTS, f"--scenario=idle {_SMALL_FLEET}", repeats=1),
    "zone-outage": Part(
        180,
        f"zones {_BOTH} --trial=outage {each('--layout', 'distant five tie-breaker names')}",
        "",
        "--seconds=0.5",
        repeats=1,
    ),
    "throughput": Part(
        45,
        "throughput --against=etcd --operation=put --operation=get --generator=client --repeats=1",
        "--callers=1000 --seconds=2 --warm-up=0.5",
        "--callers=2 --seconds=1 --warm-up=0.5",
    ),
    "jobs": Part(20, "job_queue --finished=0 --backlog=0 --repeats=1", "--seconds=2", "--seconds=0.2"),
    "fires": Part(15, "disaster fires --with-backup --seconds=1 --count=1", "--rate=2000", "--rate=100"),
    "keys": Part(85, "growth --against=etcd --seconds=1", "--keys=300000", "--keys=1000", repeats=1),
    "usable-space": Part(120, f"usable_space {_BOTH}", "--quota-mib=8", "--quota-mib=1", repeats=1),
    "service": Part(390, "service --against=etcd --repeats=1", "", "--fault=wrapper-killed --ttl=5", repeats=1),
    "backlog": Part(
        170,
        f"backlog {_BOTH} --repeats=1",
        each("--load", " ".join(BACKLOGS)),
        "--keys=1000 --txns=2 --load=comparisons",
        repeats=1,
    ),
    "memory": Part(
        300,
        f"memory {_BOTH}",
        f"--values=30 {each('--load', ' '.join(MEMORY_LOADS))}",
        "--values=10 --load=large-range",
        repeats=1,
    ),
    "history": Part(
        400,
        "growth --against=etcd --value-bytes=256 --seconds=1",
        "--keys=10000 --versions=2700000",
        _TINY_HISTORY,
        repeats=1,
    ),
    "sizing": Part(
        200, "growth --sizing --value-bytes=256", "--keys=1000000 --versions=4000000", _TINY_HISTORY, repeats=1
    ),
}
"""The most important ones come first, in case the time runs out."""
DISTANCES: Final = ("steady", "near-zones", "zones")
"""These share their tables. They take turns, so that a drift of the host does not look like an effect of distance."""

_PROGRAMS: Final = {
    "workers": "redis-server",
    "mixes": "go",
    "interpreters": "go",
    "outages": "strace",
    "fleet": "etcdctl",
    "fleet-faults": "etcdctl",
    "service": "etcdctl",
    "backlog": "etcdctl",
}


def order_of_runs(names: Sequence[str], repeats: int | None) -> list[tuple[str, int]]:
    """Return each run's part and number, which counts from 1. Without `repeats`, each part has its own."""
    distances = tuple(name for name in DISTANCES if name in names)
    groups = dict.fromkeys(distances if name in distances else (name,) for name in names)
    counts = {group: repeats or PARTS[group[0]].repeats for group in groups}
    return [(name, number) for group, count in counts.items() for number in range(1, count + 1) for name in group]


def check_host(names: Sequence[str]) -> None:
    """Refuse at once what would fail later, or would leave out rows."""
    missing = {program for name, program in _PROGRAMS.items() if name in names and not shutil.which(program)}
    if "lasting" in names:
        missing.update(filter(None, map(minority.lacks, _LASTING.split())))
    if "hiccups" in names and (lacking := hiccups.lacks()):
        missing.add(lacking)
    if "zone-outage" in names and (lacking := missing_for_zones()):
        missing.add(lacking)
    if missing:
        raise click.ClickException(f"these parts need {', '.join(sorted(missing))}: see benchmarks/README.md")


class NoResult(Exception):
    """A benchmark has crashed, or has not ended in time."""


def run(command: str, limit_s: float, environment: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Run a module that prints JSON, and return its result, also a bad one. Raises NoResult."""
    if limit_s <= 0:
        raise NoResult("no time was left")
    began = time.monotonic()
    words = [sys.executable, "-m", *command.split(), "--json"]
    with subprocess.Popen(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0, env=environment
    ) as process:
        try:
            output, _ = process.communicate(timeout=limit_s)
        except subprocess.TimeoutExpired:
            raise NoResult(f"stopped after {limit_s:.0f} s") from None
        finally:
            _end_group(process)
    try:
        result = json.loads(output)
    except ValueError:
        raise NoResult(f"exit status {process.returncode}, without a result") from None
    about = {"command": f"python -m {command}", "took_s": round(time.monotonic() - began), "status": process.returncode}
    return {**result, **about}


def _end_group(process: subprocess.Popen[bytes]) -> None:
    """End a benchmark and its children, which would disturb the next one."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_S)
        os.killpg(process.pid, signal.SIGKILL)
