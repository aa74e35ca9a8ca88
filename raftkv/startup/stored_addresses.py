"""Keeps a member's cached DNS answers current, and stores them, so that it can restart without a name server.

`raftkv.net.lookup` holds the answers: `recall` loads them, and `prefetch_addresses` looks names up in advance. The file is only
a cache. Its name is hidden, so it does not count as data.
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import logging
import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from raftkv.net.addresses import are_urls, host_of
from raftkv.net.lookup import answers, prefetch_addresses, recall
from raftkv.startup.reachable import is_this_host, own_addresses
from raftkv.storage.files import OS_FILES, read_file, replace_file

log = logging.getLogger("raftkv.server")

FILE: Final = ".addresses.json"
BYTES_MAX: Final = 1024 * 1024
CHECK_S: Final = 1.0
"""Interval at which new members are looked up, and new answers are stored."""


def recall_addresses(data_dir: Path) -> None:
    """Load the addresses of the last run, and begin to look up all their names at once.

    An address that this host has left or taken over since is outdated, and would mislead it about its own name.
    """
    try:
        stored = json.loads(read_file(OS_FILES, data_dir / FILE, bytes_max=BYTES_MAX))
        moved = set(stored["own"]).symmetric_difference(_addresses_of_this_host(stored["names"]))
        names = {
            host: list(map(_socket_address, found))
            for host, found in stored["names"].items()
            if moved.isdisjoint(found)
        }
    except (OSError, ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return  # A missing or damaged file costs only the lookups.
    recall(names)
    prefetch_addresses(stored["names"])


def _addresses_of_this_host(names: dict[str, list[str]]) -> list[str]:
    """Return the addresses that change if this host moves. The cluster might use a network without the default route."""
    return own_addresses()[:1] + sorted(filter(is_this_host, set().union(*names.values())))


def _socket_address(text: str) -> tuple[int, Any]:
    address = ipaddress.ip_address(text)
    return (socket.AF_INET, (str(address), 0)) if address.version == 4 else (socket.AF_INET6, (str(address), 0, 0, 0))


async def keep_addresses(data_dir: Path, urls: Callable[[], Iterable[str]]) -> None:
    """Look up the hosts of `urls` regularly, and store every change of the process's answers."""
    stored: dict[str, set[str]] = {}
    has_failed = False
    while True:
        prefetch_addresses(host_of(url) for url in urls() if are_urls([url]))
        names = {host: [address[0] for _, address in found] for host, found in answers().items()}
        current = {host: set(found) for host, found in names.items()}  # Name servers rotate the order.
        if current != stored:
            try:
                await asyncio.to_thread(_store, data_dir, names)
                stored, has_failed = current, False
            except OSError as error:
                if not has_failed:
                    log.warning("cannot write %s, so a restart needs a name server: %s", data_dir / FILE, error)
                has_failed = True
        await asyncio.sleep(CHECK_S)


def _store(data_dir: Path, names: dict[str, list[str]]) -> None:
    text = json.dumps({"own": _addresses_of_this_host(names), "names": names})
    replace_file(OS_FILES, data_dir, f"{FILE}.tmp", FILE, text.encode())
