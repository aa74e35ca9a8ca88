"""`raftkv check perf`: tests whether the cluster is fast enough for a load of a given size.

50 to 1,000 clients write for a minute at a limited total rate, with keys of 256 bytes and values of 1,024 bytes. As in
etcdctl, the cluster passes if they reach 90 % of that rate, no put takes more than 500 ms, and the standard deviation
of the latency is at most 100 ms.

Unlike in etcdctl, the clients share one connection, which batches requests. `--duration` exists only in raftkv,
and so does the early end of a test that could fill the database, or make the store evict keys.

The load comes from `raftkv.lab.bench`: a `Generator` makes the calls, a `Tally` counts them, and an `Observer` reads
the database's size and limit. Near that limit, raftkv drops old history, and *evicts* keys that clients have marked as
a cache.
"""

from __future__ import annotations

import asyncio
import random
import shlex
import sys
import time
from contextlib import aclosing
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import async_client_of, target_of
from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.cli.lazy import Lazy, LazyGroup, positional_args
from raftkv.cli.options import Duration, Settings, flag
from raftkv.cli.progress import Progress, bar
from raftkv.cli.signals import stopping_gracefully
from raftkv.errors import PermissionDenied
from raftkv.lab.bench.allowance import EVICTING_SHARE, SIZE_DELAY_S, UNREPORTED_BYTES_MAX, Costs, revisions_warning
from raftkv.lab.bench.generator import Call, Generator
from raftkv.lab.bench.inspection import history_share, might_evict_keys
from raftkv.lab.bench.observer import Observer
from raftkv.lab.bench.tally import Tally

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
DEFAULT_PREFIXES = ("/etcdctl-check-perf/", "/etcdctl-check-datascale/")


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
@positional_args("")  # Extra arguments are ignored, as in etcdctl.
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
@flag("--yes", "-y", help="Continue even if the store might evict keys of a cache.")
def perf(
    ctx: click.Context,
    settings: Settings,
    load: str,
    prefix: str,
    duration: float,
    auto_compact: bool,
    auto_defrag: bool,
    yes: bool,
) -> None:
    """Write at a limited rate for a minute, and check throughput and latency. Prints PASS, or FAIL with exit code 1.

    A test ends early if it could fill the database, or make the store evict keys. It then prints INCOMPLETE instead of
    PASS, with exit code 0. It warns if its writes can displace old history.
    """
    chosen = LOADS[size_of(load)]
    if settings.namespace and (auto_compact or auto_defrag):
        raise bad_arguments(
            "--auto-compact and --auto-defrag affect the whole store; allowed: only without --namespace"
        )
    puts, seconds, is_complete = asyncio.run(
        _run(settings, chosen, prefix.encode(), duration, auto_compact, auto_defrag, may_evict=yes)
    )
    lines, is_fast_enough = judgement(puts, seconds, chosen, is_complete=is_complete)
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


async def _run(
    settings: Settings,
    load: Load,
    prefix: bytes,
    duration_s: float,
    auto_compact: bool,
    auto_defrag: bool,
    *,
    may_evict: bool,
) -> tuple[Tally, float, bool]:
    """Return the puts of a test, the seconds that they took, and whether there was space for all."""
    value = bytes(VALUE_BYTES)
    puts_left = 0

    def put() -> Call | None:
        nonlocal puts_left
        puts_left -= 1
        if puts_left < 0:
            return None
        return "put", kv.put(prefix + random.randbytes(9).hex().encode().ljust(KEY_BYTES, b"\0"), value)

    # etcdctl's limits are for latencies that count from the sending.
    generator = Generator([put] * load.writers, rate=load.puts_per_s, counts_from_due=False)
    loop = asyncio.get_running_loop()
    async with async_client_of(settings) as kv:
        await check_unused(kv, settings, prefix)
        puts_left, reason = await _puts_that_fit(settings, prefix, load.puts_per_s * duration_s, may_evict=may_evict)
        with stopping_gracefully(lambda: loop.call_soon_threadsafe(generator.stop)):
            seconds = await _run_with_progress(generator, duration_s)
            deleted = await kv.delete(prefix=prefix, timeout=DELETE_S)
        is_complete = puts_left >= 0
        if not is_complete:
            click.echo(f"The test ended after {seconds:.1f} s, {reason}.", err=True)
        await free_space(kv, settings, deleted.revision, auto_compact, auto_defrag)
    return generator.take_lap().total(), seconds, is_complete  # The only lap has all calls of the test.


async def _puts_that_fit(settings: Settings, prefix: bytes, planned: float, *, may_evict: bool) -> tuple[int, str]:
    """Return their number, and the reason for it. Warn if those of the `planned` puts can displace history.

    A minute of a large load can exceed the default quota. A full store gets one put, whose error fails the test.
    """
    target = target_of(settings)
    async with aclosing(Observer(target, {})) as observer:
        await observer.refresh()
        spares_keys = not may_evict and await might_evict_keys(target, observer)
        if spares_keys and EVICTING_SHARE * observer.limit_bytes - observer.size_bytes < UNREPORTED_BYTES_MAX:
            await asyncio.sleep(SIZE_DELAY_S)  # A test that has just ended might have used the same space.
            await observer.refresh()
    if observer.retained_revisions:
        click.echo(revisions_warning(observer.retained_revisions), err=True)
    if not observer.knows_limit:
        return sys.maxsize, ""
    room_bytes = (observer.limit_bytes - observer.size_bytes) // 2
    reason = "to leave half of the database's free space. Lower --duration or --load, or raise the quota"
    harmless_bytes = int(EVICTING_SHARE * observer.limit_bytes) - observer.size_bytes
    if spares_keys and harmless_bytes < room_bytes:
        room_bytes = harmless_bytes
        reason = f"because above {100 * EVICTING_SHARE:.0f} % of its limit, the store might evict keys. --yes allows it"
    put_bytes = Costs.of(len(target.stored_key(prefix)) + KEY_BYTES, VALUE_BYTES).key_bytes
    share = await history_share(target, observer)
    if share < 1 and observer.size_bytes + min(room_bytes, planned * put_bytes) > share * observer.limit_bytes:
        click.echo(
            f"This test can displace old history, which gives way above {100 * share:.0f} % of the limit.", err=True
        )
    return max(1, room_bytes // put_bytes), reason


async def _run_with_progress(generator: Generator, duration_s: float) -> float:
    started_at = time.monotonic()
    with Progress() as progress:
        if sys.stderr.isatty():
            progress.describe = lambda: bar("writing", int(time.monotonic() - started_at), round(duration_s), unit="s")
        return await generator.run(duration_s)


async def check_unused(kv: AsyncClient, settings: Settings, prefix: bytes) -> None:
    """Check that no key has this prefix, because the test deletes all keys with the prefix at its end.

    Raises:
        Failure: there are keys with this prefix, or the user may not read it.
    """
    try:
        if not await kv.count(prefix=prefix):
            return
    except PermissionDenied as error:
        raise Failure(f"{error}; choose an unused --prefix below the user's own") from None
    text = prefix.decode()
    advice = f"Choose an unused one, such as --prefix {shlex.quote(f'{text}check/')}"
    if text in DEFAULT_PREFIXES:  # Any other prefix might be an application's.
        advice = f"Delete with '{settings.program if settings.namespace else 'etcdctl'} del --prefix {text}' first"
    raise Failure(f'prefix "{text}" has keys. {advice}', Exit.INVALID_INPUT)


async def free_space(kv: AsyncClient, settings: Settings, revision: int, auto_compact: bool, auto_defrag: bool) -> None:
    """If the flags of the command request it, compact the history up to `revision`, and defragment the servers."""
    if auto_compact:
        click.echo(f"Compacting with revision {revision}")
        await kv.compact(revision, physical=True, timeout=DELETE_S)
        click.echo(f"Compacted with revision {revision}")
    if auto_defrag:
        for endpoint in settings.endpoints:
            click.echo(f'Defragmenting "{endpoint}"')
            await kv.maintenance.defragment(endpoint)
            click.echo(f'Defragmented "{endpoint}"')


def judgement(puts: Tally, seconds: float, load: Load, *, is_complete: bool = True) -> tuple[list[str], bool]:
    """Return the test result as lines to print, and whether the cluster is fast enough."""
    lines: list[str] = []
    is_fast_enough = not puts.errors
    if puts.errors:
        lines.append("FAIL: too many errors")
        lines += [f"FAIL: ERROR({text}) -> {count}" for (_, text), count in puts.errors.items()]
    rate = puts.succeeded / seconds
    is_rate_unknown = not is_complete and puts.count < load.puts_per_s  # The wait for the last answer would decide.
    slowest_s = puts.longest_s
    deviation_s = puts.deviation_s
    for is_good, good, bad in (
        (
            rate / load.puts_per_s > RATE_MIN or is_rate_unknown,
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
    if not is_complete:
        lines = [line.removeprefix("PASS: ") for line in lines]
        return [*lines, "INCOMPLETE" if is_fast_enough else "FAIL"], is_fast_enough
    lines.append("PASS" if is_fast_enough else "FAIL")
    return lines, is_fast_enough
