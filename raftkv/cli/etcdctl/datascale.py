"""`raftkv check datascale`: shows how much memory a server needs for a number of keys, as in etcd 3.7.

It writes keys and values of `KEY_BYTES` each, and compares the resident memory at /metrics before and after.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from dataclasses import dataclass

import click

from raftkv.cli.clients import async_client_of, target_of
from raftkv.cli.etcdctl.check import DELETE_S, check_unused, free_space, size_of
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Settings, flag
from raftkv.cli.signals import stopping_gracefully
from raftkv.errors import RequestError
from raftkv.net.endpoints import SECURE

EXAMPLES = "raftkv check datascale --load m --auto-compact --auto-defrag\n"
KEY_BYTES = VALUE_BYTES = 512


@dataclass(frozen=True, slots=True)
class Load:
    keys: int
    writers: int


LOADS = {"s": Load(10_000, 50), "m": Load(100_000, 200), "l": Load(1_000_000, 500), "xl": Load(3_000_000, 1_000)}


@command("datascale", examples=EXAMPLES)
@positional_args("")  # Extra arguments are ignored, as in etcdctl.
@click.option(
    "--load",
    default="s",
    metavar="LOAD",
    help="Number of keys: s(mall) 10,000, m(edium) 100,000, l(arge) 1,000,000, xl(arge) 3,000,000.  [default: s]",
)
@click.option(
    "--prefix", default="/etcdctl-check-datascale/", help="Prefix of the test keys, which are deleted at the end."
)
@flag("--auto-compact", help="Compact the history after the test.")
@flag("--auto-defrag", help="Defragment all servers in --endpoints after the test.")
def datascale(settings: Settings, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Write 10,000 to 3,000,000 key-value pairs of 1 KiB, and print how much more memory the first endpoint uses."""
    used_bytes = asyncio.run(_run(settings, LOADS[size_of(load)], prefix.encode(), auto_compact, auto_defrag))
    click.echo(f"PASS: Approximate system memory used : {used_bytes / 1024**2:.2f} MB.")


async def _run(settings: Settings, load: Load, prefix: bytes, auto_compact: bool, auto_defrag: bool) -> float:
    async with async_client_of(settings) as kv:
        await check_unused(kv, settings, prefix)
        before = await asyncio.to_thread(memory_bytes, settings)
        click.echo(
            f"Start data scale check for work load [{load.keys} key-value pairs, {KEY_BYTES + VALUE_BYTES} bytes per "
            f"key-value, {load.writers} concurrent clients]."
        )
        numbers = iter(range(load.keys))
        errors: Counter[str] = Counter()
        interrupted = asyncio.Event()

        async def write() -> None:
            for _ in numbers:
                if interrupted.is_set():
                    return
                key = random.randbytes(9).hex().encode().ljust(KEY_BYTES, b"\0")
                try:
                    await kv.put(prefix + key, bytes(VALUE_BYTES))
                except RequestError as error:
                    errors[error.message] += 1
                    return  # The test has failed, so do not write the remaining keys.

        # Puts in flight are not cancelled, so none arrives after the deletion.
        with stopping_gracefully(interrupted.set):
            async with asyncio.TaskGroup() as writers:
                for _ in range(load.writers):
                    writers.create_task(write())
            (after,) = await asyncio.gather(asyncio.to_thread(memory_bytes, settings), return_exceptions=True)
            deleted = await kv.delete(prefix=prefix, timeout=DELETE_S)
        await free_space(kv, settings, deleted.revision, auto_compact, auto_defrag)
    if isinstance(after, BaseException):  # A failed measurement must not skip the cleanup.
        raise after
    if errors:
        raise Failure(f"too many errors: {'; '.join(f'{text} ({count} times)' for text, count in errors.items())}")
    return after - before


def memory_bytes(settings: Settings) -> float:
    """Return the resident memory, in bytes, of the first server in --endpoints.

    Raises:
        LabError, Failure: the server does not report its memory.
    """
    target = target_of(settings)
    endpoint = target.endpoints[0]
    resident_bytes = target.read_metrics(endpoint).number("process_resident_memory_bytes")
    if not resident_bytes:
        raise Failure(f"/metrics of {endpoint.removeprefix(SECURE)} has no process_resident_memory_bytes")
    return resident_bytes
