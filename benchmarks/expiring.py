"""Compare keys that expire (`put(..., ttl=60)`) with plain keys.

    python -m benchmarks.expiring [--keys 100000]

Each turn writes some plain keys and as many keys that expire, and then writes all of them again, which renews the TTL.
At the end, the benchmark waits until all keys with a TTL have expired. The processor time of the nodes includes the
removal of these keys.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import time
from typing import Any

import click
import uvloop

import raftkv.aio
from benchmarks import measure
from benchmarks.systems import described, json_option, note, preamble, running
from raftkv.lab.cluster import LocalCluster

TURN_KEYS = 5_000
CALLERS = 256
TTL_S = 60
VALUE = b"x" * 100
IDLE_S = 5.0


def nodes_cpu_s(cluster: LocalCluster) -> float:
    """Return the processor time that all nodes have used."""
    return sum(measure.cpu_seconds(pid) for name in cluster.names if (pid := cluster.pid(name)) is not None)


async def write(kv: raftkv.aio.AsyncClient, keys: range, prefix: str, ttl: int | None) -> float:
    """Write all keys with many callers, and return the seconds that this took."""
    left = iter(keys)

    async def caller() -> None:
        for number in left:
            await kv.put(f"{prefix}{number:08}", VALUE, ttl=ttl)

    began = time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(CALLERS)))
    return time.perf_counter() - began


async def compare(cluster: LocalCluster, count: int) -> dict[str, Any]:
    """Write plain keys and keys that expire alternately, and measure both. Returns the writes per second for both kinds
    of keys, and two ratios that compare the time and the processor time of keys that expire with those of plain keys.
    """
    wall_s: dict[int | None, list[float]] = {None: [], TTL_S: []}
    cpu_s: dict[int | None, float] = {None: 0.0, TTL_S: 0.0}
    async with raftkv.aio.connect(measure.endpoints_leader_first(cluster)) as kv:
        before = nodes_cpu_s(cluster)
        await asyncio.sleep(IDLE_S)
        idle_share = (nodes_cpu_s(cluster) - before) / IDLE_S
        for turn, first in enumerate(range(0, count, TURN_KEYS)):
            keys = range(first, min(first + TURN_KEYS, count))
            for ttl in (None, TTL_S) if turn % 2 else (TTL_S, None):
                before = nodes_cpu_s(cluster)
                prefix = "expiring/" if ttl else "plain/"
                wall_s[ttl].append(await write(kv, keys, prefix, ttl) + await write(kv, keys, prefix, ttl))
                cpu_s[ttl] += nodes_cpu_s(cluster) - before
        note("waiting until the keys have expired")
        before, began = nodes_cpu_s(cluster), time.perf_counter()
        while await kv.count(prefix="expiring/"):  # noqa: ASYNC110 - the store does not send an event to this program
            await asyncio.sleep(1)
        cpu_s[TTL_S] += nodes_cpu_s(cluster) - before - idle_share * (time.perf_counter() - began)
        assert await kv.count(prefix="plain/") == count, "plain keys have expired"
    return {
        "keys": count,
        "plain_writes_per_s": round(2 * count / sum(wall_s[None])),
        "expiring_writes_per_s": round(2 * count / sum(wall_s[TTL_S])),
        "time_ratio": round(statistics.median(a / b for a, b in zip(wall_s[TTL_S], wall_s[None], strict=True)), 2),
        "cpu_ratio": round(cpu_s[TTL_S] / cpu_s[None], 2),
    }


@click.command()
@click.option(
    "--keys",
    type=click.IntRange(1),
    default=100_000,
    show_default=True,
    help="Number of keys that expire, and number of plain keys.",
)
@json_option
def main(keys: int, as_json: bool) -> None:
    """Compare the cost of keys that expire with the cost of plain keys.

    \b
    python -m benchmarks.expiring
    python -m benchmarks.expiring --keys 10000
    """  # noqa: D301 - click reads the \b
    result = preamble(["raftkv"])
    with running("raftkv") as cluster:
        result |= uvloop.run(compare(cluster, keys))
    note(f"kept in {measure.keep('expiring', result)}")
    click.echo(json.dumps(result) if as_json else described(result))
    if not as_json:
        click.echo("  ".join(f"{name} {value}" for name, value in result.items() if "_" in name or name == "keys"))


if __name__ == "__main__":
    main()
