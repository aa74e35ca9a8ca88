"""`raftkv check datascale`: shows how much memory a server needs for a number of keys, as in etcd 3.7.

It writes keys and values of `KEY_BYTES` each, and compares the resident memory at /metrics before and after.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import click

from raftkv.cli.clients import addresses_of, async_client_of, tls_of_settings
from raftkv.cli.etcdctl.check import check_unused, clean_up, size_of
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, takes
from raftkv.cli.options import Settings, flag
from raftkv.errors import RequestError
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import SECURE

EXAMPLES = "raftkv check datascale --load m --auto-compact --auto-defrag\n"
KEY_BYTES = VALUE_BYTES = 512
_MEMORY = re.compile(rb"^process_resident_memory_bytes ([0-9.e+]+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Load:
    keys: int
    writers: int


LOADS = {"s": Load(10_000, 50), "m": Load(100_000, 200), "l": Load(1_000_000, 500), "xl": Load(3_000_000, 1_000)}


@command("datascale", examples=EXAMPLES)
@takes("")  # Extra arguments are ignored, as in etcdctl.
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
        await check_unused(kv, prefix)
        before = await asyncio.to_thread(memory_bytes, settings)
        click.echo(
            f"Start data scale check for work load [{load.keys} key-value pairs, {KEY_BYTES + VALUE_BYTES} bytes per "
            f"key-value, {load.writers} concurrent clients]."
        )
        numbers = iter(range(load.keys))
        errors: Counter[str] = Counter()

        async def write() -> None:
            for _ in numbers:
                key = random.randbytes(9).hex().encode().ljust(KEY_BYTES, b"\0")
                try:
                    await kv.put(prefix + key, bytes(VALUE_BYTES))
                except RequestError as error:
                    errors[error.message] += 1
                    return  # The test has failed, so do not write the remaining keys.

        async with asyncio.TaskGroup() as writers:
            for _ in range(load.writers):
                writers.create_task(write())
        try:
            used = await asyncio.to_thread(memory_bytes, settings) - before
        finally:
            await clean_up(kv, settings, prefix, auto_compact, auto_defrag)
    if errors:
        raise Failure(f"too many errors: {'; '.join(f'{text} ({count} times)' for text, count in errors.items())}")
    return used


def memory_bytes(settings: Settings) -> float:
    """Return the resident memory, in bytes, of the first server in --endpoints.

    Raises:
        Failure: the server does not report its memory.
    """
    address = addresses_of(settings)[0]
    place = address.removeprefix(SECURE)
    try:
        with closing(_connection(settings, place, is_secure=place != address)) as connection:
            connection.request("GET", "/metrics")
            found = _MEMORY.search(connection.getresponse().read())
    except (OSError, HTTPException) as error:
        raise Failure(f"cannot read /metrics of {place}: {error}") from None
    if found is None:
        raise Failure(f"/metrics of {place} has no process_resident_memory_bytes")
    return float(found[1])


def _connection(settings: Settings, place: str, *, is_secure: bool) -> HTTPConnection:
    if not is_secure:
        return HTTPConnection(place, timeout=settings.command_timeout)
    context = (tls_of_settings(settings) or ClientTls()).context("http/1.1")
    return HTTPSConnection(place, timeout=settings.command_timeout, context=context)
