"""Compare `raftkv import` and `raftkv export` with `put_many`, and measure `ls` and scrapes beside their keys."""

from __future__ import annotations

import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.request import urlopen

import click

import raftkv
from benchmarks.harness import measure
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, note, running
from raftkv.lab.cluster import LocalCluster
from tests.rigs.gauges import cpu_seconds

VALUE: Final = "v" * 100
TIMEOUT_S: Final = 60
SAMPLE_S: Final = 0.05
MEMORY_MAX_MB: Final = 200
RATE_SHARE_MIN: Final = 0.7
QUEUES: Final = 100
PUT_PAUSE_S: Final = 0.005
PHASE_S: Final = 10
SCRAPES_MAX: Final = 300


def rows(keys: int) -> Iterator[tuple[str, str]]:
    """Yield the keys in order, in folders of a thousand."""
    return ((f"users/{number // 1000:04}/{number:07}", VALUE) for number in range(keys))


def nodes_cpu_s(cluster: LocalCluster) -> float:
    return sum(cpu_seconds(cluster.pid(name) or 0) for name in cluster.names)


def row_of(step: str, cluster: LocalCluster, began: float, cpu_s: float) -> dict[str, Any]:
    """Return the time and the nodes' processor time since the beginning of a step."""
    seconds, spent_s = round(time.monotonic() - began, 2), round(nodes_cpu_s(cluster) - cpu_s, 2)
    note(f"{step}: {seconds} s")
    return {"step": step, "seconds": seconds, "nodes_cpu_s": spent_s}


def timed(step: str, cluster: LocalCluster, *arguments: str, output: Path) -> dict[str, Any]:
    """Run a command, and return its time, including its start, and its largest resident memory."""
    leader = cluster.endpoints[cluster.wait_for_leader()]
    command = [sys.executable, "-m", "raftkv", f"--endpoints={leader}", f"--command-timeout={TIMEOUT_S}s"]
    began, cpu_s, peak_kib = time.monotonic(), nodes_cpu_s(cluster), 0
    with output.open("wb") as file, subprocess.Popen([*command, *arguments], stdout=file) as process:
        while process.poll() is None:
            if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib = int(found[1])
            with suppress(subprocess.TimeoutExpired):
                process.wait(SAMPLE_S)
    assert process.returncode == 0, f"{step} has failed"
    return row_of(step, cluster, began, cpu_s) | {"memory_mb": round(peak_kib * 1024 / 1e6)}


def scrapes(endpoint: str, count_min: int) -> list[float]:
    """Scrape once a second, at least until the node has found the queues. Returns the seconds of each scrape."""
    times_s, has_names = [], False
    while len(times_s) < count_min or not has_names:
        assert len(times_s) < SCRAPES_MAX, "the metrics lack the queues"
        began = time.monotonic()
        with urlopen(f"http://{endpoint}/metrics", timeout=TIMEOUT_S) as response:
            has_names = f'queue="work/{QUEUES - 1}"'.encode() in response.read()
        times_s.append(time.monotonic() - began)
        time.sleep(1)
    return times_s


def beside_scrapes(cluster: LocalCluster) -> Iterator[dict[str, Any]]:
    """Measure single puts: alone, while the first scrapes make the node search its keys, and beside later scrapes."""
    endpoint = cluster.endpoints[cluster.wait_for_leader()]
    phases = {
        "no scrapes": lambda: time.sleep(PHASE_S),
        "first scrapes": lambda: scrapes(endpoint, 1),
        "later scrapes": lambda: scrapes(endpoint, PHASE_S),
    }
    with raftkv.connect(endpoint, timeout=TIMEOUT_S) as kv, ThreadPoolExecutor(1) as pool:
        for number in range(QUEUES):
            kv.queue(f"work/{number}").put(VALUE)
        measure.wait_until_quiet(cluster)
        for phase, work in phases.items():
            began, cpu_s = time.monotonic(), nodes_cpu_s(cluster)
            scraping, puts_ms = pool.submit(work), list[float]()
            while not scraping.done():
                sent = time.monotonic()
                kv.put("probe", VALUE)
                puts_ms.append(1000 * (time.monotonic() - sent))
                time.sleep(PUT_PAUSE_S)
            scrapes_ms = [1000 * took_s for took_s in scraping.result() or [0]]
            row = {
                "put_p50_ms": statistics.median(puts_ms),
                "put_p99_ms": statistics.quantiles(puts_ms, n=100, method="inclusive")[-1],
                "put_max_ms": max(puts_ms),
                "scrape_p50_ms": statistics.median(scrapes_ms),
                "scrape_max_ms": max(scrapes_ms),
            }
            yield row_of(phase, cluster, began, cpu_s) | {name: round(number, 2) for name, number in row.items()}


def put_many(cluster: LocalCluster, keys: int) -> dict[str, Any]:
    with raftkv.connect(cluster.endpoints[cluster.wait_for_leader()], timeout=TIMEOUT_S) as kv:
        began, cpu_s = time.monotonic(), nodes_cpu_s(cluster)
        kv.put_many(rows(keys))
        return row_of("put_many", cluster, began, cpu_s)


@benchmark("import_export")
@option("--keys", default=1_000_000)
@option("--nodes", default=1, help="More nodes slow down put_many, and so favor the commands.")
@option("--rounds", type=click.IntRange(1), default=1, help="For a busy host: the fastest run of each step counts.")
@option("--against", "system", type=click.Choice(["raftkv", "etcd"]), default="raftkv")
def main(keys: int, nodes: int, rounds: int, system: str) -> Result:
    """Measure an import, an export and `ls` beside `put_many`, with values of 100 bytes. Both writers get a new cluster.
    Then measure scrapes of raftkv's metrics, with the names of 100 queues.

    The nodes do the same work for both writers. If their `nodes_cpu_s` differs, the speed of the host has changed.

    \b
    python -m benchmarks.import_export
    python -m benchmarks.import_export --keys 250000 --rounds 3 --against etcd
    """  # noqa: D301 - click reads the \b
    command = [*COMMANDS[system], *["--metrics-names"] * (system == "raftkv")]
    steps, phases = list[dict[str, Any]](), list[dict[str, Any]]()
    with tempfile.TemporaryDirectory() as scratch:
        file, output = Path(scratch, "keys.jsonl"), Path(scratch, "output")
        with file.open("w") as lines:
            lines.writelines(json.dumps({"key": key, "value": value}) + "\n" for key, value in rows(keys))
        for number in range(1, rounds + 1):
            with running(system, nodes=nodes, command=command) as cluster:
                steps.append(put_many(cluster, keys))
            with running(system, nodes=nodes, command=command) as cluster:
                steps.append(timed("import", cluster, "import", str(file), output=output))
                steps.append(timed("export", cluster, "export", output=output))
                assert output.read_bytes() == file.read_bytes(), "the export differs from the imported file"
                if number == rounds:
                    steps.append(timed("unchanged import", cluster, "import", str(file), output=output))
                    steps.append(timed("ls", cluster, "ls", output=output))
                    steps.append(timed("ls users/", cluster, "ls", "users/", output=output))
                    phases += beside_scrapes(cluster) if system == "raftkv" else ()
    best_s = {row["step"]: row["seconds"] for row in sorted(steps, key=lambda row: -row["seconds"])}
    shares = {f"{step}_rate_share": round(best_s["put_many"] / best_s[step], 2) for step in ("import", "export")}
    is_good = min(shares.values()) >= RATE_SHARE_MIN and all(row.get("memory_mb", 0) < MEMORY_MAX_MB for row in steps)
    figures = {"keys": keys, "nodes": nodes, **shares, "rows": steps, "scrapes": phases}
    return Result(figures, [*map(fields, (*steps, shares, *phases))], is_good)


if __name__ == "__main__":
    main()
