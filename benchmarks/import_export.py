"""Compare `raftkv import` and `raftkv export` with `put_many`, by their time and memory."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

import raftkv
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, running

VALUE: Final = "v" * 100
TIMEOUT_S: Final = 60
SAMPLE_S: Final = 0.05
MEMORY_MAX_MB: Final = 200
RATE_SHARE_MIN: Final = 0.7


def rows(keys: int) -> Iterator[tuple[str, str]]:
    """Yield the keys in order, in folders of a thousand."""
    return ((f"users/{number // 1000:04}/{number:07}", VALUE) for number in range(keys))


def timed(step: str, endpoints: str, *arguments: str, output: Path) -> dict[str, Any]:
    """Run a command, and return its time, including its start, and its largest resident memory."""
    command = [sys.executable, "-m", "raftkv", f"--endpoints={endpoints}", f"--command-timeout={TIMEOUT_S}s"]
    began, peak_kib = time.monotonic(), 0
    with output.open("wb") as file, subprocess.Popen([*command, *arguments], stdout=file) as process:
        while process.poll() is None:
            if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib = int(found[1])
            with suppress(subprocess.TimeoutExpired):
                process.wait(SAMPLE_S)
    assert process.returncode == 0, f"{step} has failed"
    row = {"step": step, "seconds": round(time.monotonic() - began, 2), "memory_mb": round(peak_kib * 1024 / 1e6)}
    note(str(row))
    return row


@benchmark("import_export")
@option("--keys", default=1_000_000)
@option("--against", "system", type=click.Choice(["raftkv", "etcd"]), default="raftkv")
def main(keys: int, system: str) -> Result:
    """Measure an import, an export and `ls` beside `put_many`, with values of 100 bytes. Both writers get a new cluster.

    \b
    python -m benchmarks.import_export
    python -m benchmarks.import_export --keys 100000 --against etcd
    """  # noqa: D301 - click reads the \b
    with running(system) as cluster:
        with raftkv.connect(cluster.endpoints[cluster.wait_for_leader()], timeout=TIMEOUT_S) as kv:
            began = time.monotonic()
            kv.put_many(rows(keys))
            put_many_s = round(time.monotonic() - began, 2)
        note(f"put_many: {put_many_s} s")
    with running(system) as cluster, tempfile.TemporaryDirectory() as scratch:
        file, output = Path(scratch, "keys.jsonl"), Path(scratch, "output")
        with file.open("w") as lines:
            lines.writelines(json.dumps({"key": key, "value": value}) + "\n" for key, value in rows(keys))
        leader = cluster.endpoints[cluster.wait_for_leader()]
        steps = [timed("import", leader, "import", str(file), output=output)]
        steps.append(timed("export", leader, "export", output=output))
        assert output.read_bytes() == file.read_bytes(), "the export differs from the imported file"
        is_good = all(
            put_many_s >= RATE_SHARE_MIN * row["seconds"] and row["memory_mb"] < MEMORY_MAX_MB for row in steps
        )
        steps.append(timed("unchanged import", leader, "import", str(file), output=output))
        steps.append(timed("ls", leader, "ls", output=output))
        steps.append(timed("ls users/", leader, "ls", "users/", output=output))
    table = [f"{row['step']:>16}  {row['seconds']:8.2f} s  {row['memory_mb']:5} MB" for row in steps]
    figures = {"keys": keys, "put_many_s": put_many_s, "rows": steps}
    return Result(figures, [f"{'put_many':>16}  {put_many_s:8.2f} s", *table], is_good)


if __name__ == "__main__":
    main()
