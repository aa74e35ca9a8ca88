"""Measure how much of its quota a store can fill with current keys and values, for several patterns of writes.

One new node gets writes until it refuses them. Its history is compacted whenever a thirty-second of the quota has been
written. Nobody defragments it, or disarms an alarm.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from typing import Any, Final

import click

import raftkv
from benchmarks.harness.release import release_command
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import COMMANDS, note, running

COMPACTIONS_PER_QUOTA: Final = 32
BATCH_PUTS: Final = 100
TIMEOUT_S: Final = 60

Writes = Iterator[tuple[int, int]]
"""The number of each key, and the size of its value."""


def among_heartbeats(lasting_bytes: int, heartbeat_bytes: int, *, one_in: int) -> Writes:
    for number in count():
        yield (number % BATCH_PUTS, heartbeat_bytes) if number % one_in else (BATCH_PUTS + number, lasting_bytes)


def overwritten_later(bytes_max: int) -> Writes:
    choose = random.Random(1)
    for number in count(1):
        yield choose.randrange(number) // 3 * 3 if number % 3 else number, choose.randint(bytes_max // 10, bytes_max)


def only_new(value_bytes: int) -> Writes:
    return ((number, value_bytes) for number in count())


PATTERNS: Final[dict[str, tuple[str, Callable[[], Writes]]]] = {
    "heartbeats": ("600 bytes, among nine heartbeats of 300", lambda: among_heartbeats(600, 300, one_in=10)),
    "one-in-four": ("1,000 bytes, among three heartbeats of 1,000", lambda: among_heartbeats(1000, 1000, one_in=4)),
    "overwrites": ("150 to 1,500 bytes; two of three writes replace a random key", lambda: overwritten_later(1500)),
    "small": ("100 bytes, among three heartbeats of 100", lambda: among_heartbeats(100, 100, one_in=4)),
    "new": ("256 bytes, only new keys", lambda: only_new(256)),
    "new-tiny": ("10 bytes, only new keys", lambda: only_new(10)),
    "new-large": ("4,100 bytes, only new keys", lambda: only_new(4100)),
}


def fill(kv: raftkv.Client, writes: Writes, quota_bytes: int) -> int:
    """Write until the store is full, and return the size of its current keys and values."""
    sizes: dict[str, int] = {}
    uncompacted_bytes = 0
    with suppress(raftkv.ResourceExhausted):
        while True:
            batch = {f"key/{key:012}": size for _, (key, size) in zip(range(BATCH_PUTS), writes, strict=False)}
            kv.put_many({key: bytes(size) for key, size in batch.items()})
            sizes |= batch
            uncompacted_bytes += sum(map(len, batch)) + sum(batch.values())
            if uncompacted_bytes >= quota_bytes / COMPACTIONS_PER_QUOTA:
                uncompacted_bytes = 0
                with suppress(raftkv.Compacted):  # An almost full raftkv compacts by itself.
                    kv.compact(kv.status().revision, physical=True)
    return sum(map(len, sizes)) + sum(sizes.values())


def measure(system: str, command: Sequence[str], pattern: str, quota_bytes: int) -> dict[str, Any]:
    with (
        running(system, nodes=1, quota_bytes=quota_bytes, command=command) as cluster,
        raftkv.connect(cluster.endpoint("n1"), timeout=TIMEOUT_S) as kv,
    ):
        data_bytes = fill(kv, PATTERNS[pattern][1](), quota_bytes)
        status = kv.status()
    sizes = {"data": data_bytes, "in_use": status.db_size_in_use, "with_free_pages": status.db_size}
    return {"system": system, "pattern": pattern} | {name: 100 * size / quota_bytes for name, size in sizes.items()}


def usable_percent(row: Mapping[str, Any]) -> int:
    """Leave out what fast writes have added beyond the quota before the store noticed."""
    data: float = row["data"] * 100 / max(100, row["in_use"])
    return round(data)


def line(row: dict[str, Any]) -> str:
    sizes = f"data {row['data']:3.0f} %  in use {row['in_use']:3.0f} %  with free pages {row['with_free_pages']:3.0f} %"
    return f"{row['pattern']:<12} {row['system']:<8} usable {usable_percent(row):3} %  {sizes}"


@benchmark("usable_space")
@option("--column", "systems", type=click.Choice(["raftkv", "release", "etcd"]), multiple=True, default=["raftkv"])
@option("--pattern", "patterns", type=click.Choice(list(PATTERNS)), multiple=True, default=list(PATTERNS))
@option("--quota-mib", type=click.IntRange(1, 2048), default=32, help="The quota of each node.")
def main(systems: Sequence[str], patterns: Sequence[str], quota_mib: int) -> Result:
    """Measure the share of the quota that holds current data when a store refuses the first write.

    \b
    python -m benchmarks.usable_space --column raftkv --column etcd
    """  # noqa: D301 - click reads the \b
    rows = []
    with ExitStack() as stack:
        commands = COMMANDS | ({"release": stack.enter_context(release_command())} if "release" in systems else {})
        for pattern in patterns:
            for system in systems:
                rows.append(measure(system, commands[system], pattern, quota_mib << 20))
                note(line(rows[-1]))
    return Result({"quota_mib": quota_mib, "rows": rows}, ["", *map(line, rows)])


if __name__ == "__main__":
    main()
