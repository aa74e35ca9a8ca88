"""`raftkv check perf`: tests whether the cluster is fast enough for a load of a given size.

50 to 1,000 clients write for a minute at a limited total rate, with keys of 256 bytes and values of 1,024 bytes. As in
etcdctl, the cluster passes if they reach 90 % of that rate, no put takes more than 500 ms, and the standard deviation
of the latency is at most 100 ms.

Unlike in etcdctl, the clients share one connection, which batches requests. `--duration` exists only in raftkv.
"""

from __future__ import annotations

import asyncio
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import async_client_of
from raftkv.cli.exits import Exit, Failure
from raftkv.cli.lazy import Lazy, LazyGroup, takes
from raftkv.cli.options import Duration, Settings, flag
from raftkv.errors import RequestError

if TYPE_CHECKING:
    from raftkv.client import AsyncClient

EXAMPLES = """
raftkv check perf
raftkv check perf --load m --auto-compact --auto-defrag
"""
KEY_BYTES, VALUE_BYTES = 256, 1024
SLOWEST_MAX_S = 0.5
DEVIATION_MAX_S = 0.1
RATE_MIN = 0.9
DELETE_S = 30.0


@dataclass(frozen=True, slots=True)
class Load:
    puts_per_s: int
    writers: int


LOADS = {"s": Load(150, 50), "m": Load(1_000, 200), "l": Load(8_000, 500), "xl": Load(15_000, 1_000)}
ALIASES = {"s": "s", "small": "s", "m": "m", "medium": "m", "l": "l", "large": "l", "xl": "xl", "xLarge": "xl"}

check = LazyGroup(
    "check",
    help="Test the performance of the cluster.",
    examples=EXAMPLES,
)


@check.subcommand("perf", "Test whether the cluster is fast enough for a given load.", examples=EXAMPLES)
@takes("")  # Extra arguments are ignored, as in etcdctl.
@click.option(
    "--load",
    default="s",
    metavar="LOAD",
    help="Puts per second: s(mall) 150, m(edium) 1,000, l(arge) 8,000, xl(arge) 15,000.  [default: s]",
)
@click.option("--prefix", default="/etcdctl-check-perf/", help="Prefix of the test keys, which are deleted at the end.")
@click.option("--duration", type=Duration(), default="60s", help="Duration of the test.  [default: 60s]")
@flag("--auto-compact", help="Compact the history after the test.")
@flag("--auto-defrag", help="Defragment all servers in --endpoints after the test.")
def perf(
    ctx: click.Context,
    settings: Settings,
    load: str,
    prefix: str,
    duration: float,
    auto_compact: bool,
    auto_defrag: bool,
) -> None:
    """Write at a limited rate for a minute, and check throughput and latency. Prints PASS, or FAIL with exit code 1."""
    chosen = LOADS[size_of(load)]
    times = asyncio.run(_run(settings, chosen, prefix.encode(), duration, auto_compact, auto_defrag))
    lines, is_fast_enough = judgement(times, chosen)
    for line in lines:
        click.echo(line)
    if not is_fast_enough:
        ctx.exit(Exit.FAILED)


check.lazy["datascale"] = Lazy(
    "etcdctl.datascale", "datascale", "Measure how much memory a server needs for 10,000 to 3,000,000 keys."
)


def size_of(load: str) -> str:
    """Return the short name of a load size, such as `s` for `small`.

    Raises:
        Failure: no load size has this name.
    """
    if load not in ALIASES:
        raise Failure(f"unknown load option {load}", Exit.NOT_SUPPORTED)
    return ALIASES[load]


@dataclass(slots=True)
class Times:
    """The latencies of successful puts, the number of errors, and the duration of the test, in seconds."""

    took_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    total_s: float = 0.0


async def _run(
    settings: Settings, load: Load, prefix: bytes, duration_s: float, auto_compact: bool, auto_defrag: bool
) -> Times:
    async with async_client_of(settings) as kv:
        await check_unused(kv, prefix)
        times = Times()
        started = time.monotonic()
        ticks = _ticks(load.puts_per_s, duration_s)
        taking = asyncio.Lock()
        await asyncio.gather(*(_write(kv, prefix, ticks, taking, times) for _ in range(load.writers)))
        times.total_s = time.monotonic() - started
        await clean_up(kv, settings, prefix, auto_compact, auto_defrag)
    return times


async def check_unused(kv: AsyncClient, prefix: bytes) -> None:
    """Check that no key has this prefix, because the test deletes all keys with the prefix at its end.

    Raises:
        Failure: there are keys with this prefix.
    """
    if await kv.count(prefix=prefix):
        text = prefix.decode()
        raise Failure(
            f"prefix \"{text}\" has keys. Delete with 'etcdctl del --prefix {text}' first", Exit.INVALID_INPUT
        )


async def clean_up(kv: AsyncClient, settings: Settings, prefix: bytes, auto_compact: bool, auto_defrag: bool) -> None:
    """Delete the test keys. If the flags of the command request it, compact the history and defragment the servers."""
    deleted = await kv.delete(prefix=prefix, timeout=DELETE_S)
    if auto_compact:
        click.echo(f"Compacting with revision {deleted.revision}")
        await kv.compact(deleted.revision, physical=True, timeout=DELETE_S)
        click.echo(f"Compacted with revision {deleted.revision}")
    if auto_defrag:
        for endpoint in settings.endpoints:
            click.echo(f'Defragmenting "{endpoint}"')
            await kv.maintenance.defragment(endpoint)
            click.echo(f'Defragmented "{endpoint}"')


async def _ticks(per_s: int, duration_s: float) -> AsyncIterator[None]:
    """Yield at most `per_s` times per second. Ticks that were missed are skipped, not made up in a burst."""
    start = at = time.monotonic()
    shown = 0
    while (now := time.monotonic()) < start + duration_s:
        if now < at:
            await asyncio.sleep(at - now)
        at = max(at, now - 1 / per_s) + 1 / per_s
        if sys.stderr.isatty() and int(now - start) > shown:
            shown = int(now - start)
            click.echo(f"\r {shown} / {duration_s:.0f} s", nl=False, err=True)
        yield


async def _write(
    kv: AsyncClient, prefix: bytes, ticks: AsyncIterator[None], taking: asyncio.Lock, times: Times
) -> None:
    value = bytes(VALUE_BYTES)
    while True:
        async with taking:
            try:
                await anext(ticks)
            except StopAsyncIteration:
                return
        key = prefix + random.randbytes(9).hex().encode().ljust(KEY_BYTES, b"\0")
        started = time.monotonic()
        try:
            await kv.put(key, value)
        except RequestError as error:
            times.errors[error.message] += 1
        else:
            times.took_s.append(time.monotonic() - started)


def judgement(times: Times, load: Load) -> tuple[list[str], bool]:
    """Return the test result as lines to print, and whether the cluster is fast enough."""
    lines: list[str] = []
    is_fast_enough = not times.errors
    if times.errors:
        lines.append("FAIL: too many errors")
        lines += [f"FAIL: ERROR({text}) -> {count}" for text, count in times.errors.items()]
    rate = len(times.took_s) / times.total_s if times.total_s else 0.0
    slowest_s = max(times.took_s, default=0.0)
    deviation_s = statistics.pstdev(times.took_s) if times.took_s else 0.0
    for is_good, good, bad in (
        (
            rate / load.puts_per_s > RATE_MIN,
            f"PASS: Throughput is {int(rate) + 1} writes/s",
            f"FAIL: Throughput too low: {int(rate) + 1} writes/s",
        ),
        (
            slowest_s <= SLOWEST_MAX_S,
            f"PASS: Slowest request took {slowest_s:f}s",
            f"Slowest request took too long: {slowest_s:f}s",
        ),
        (deviation_s <= DEVIATION_MAX_S, f"PASS: Stddev is {deviation_s:f}s", f"Stddev too high: {deviation_s:f}s"),
    ):
        lines.append(good if is_good else bad)
        is_fast_enough &= is_good
    lines.append("PASS" if is_fast_enough else "FAIL")
    return lines, is_fast_enough
