"""Distinguishes a peer whose process has ended from a peer that merely does not respond.

The kernel refuses connections to a port on which no process listens. If a peer's stream broke and a new connection is
refused, its process has ended. On loopback, the stream breaks 6 ms after SIGKILL, and the refusal follows 0.3 ms later.
Only the election timeout detects a hanging process or a partitioned network.

A refusal alone is no proof: it might come from a firewall, or a client URL might work only on the peer's own host. A
peer therefore counts as alive if one of its peer URLs accepts a connection and keeps it open. A dying process, or a
proxy in front of a dead one, might accept a connection and then close it.

Mistaking a live peer for a dead one costs one election, and never affects safety.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Collection, Sequence

DIAL_WAIT_S = 0.1
"""Timeout of one attempt to connect to a peer. A refused connection is reported long before this timeout ends."""
EVIDENCE_WAITS_S = (0.0, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1)
"""Delay before each attempt to connect to a peer whose stream broke."""


async def has_died(peer: Callable[[], tuple[Collection[str], Sequence[str]]], is_back: Callable[[], bool]) -> bool:
    """Return whether a peer's process has ended, after the stream to this peer broke. Several attempts to connect are
    necessary, because a process that is ending closes its sockets one after the other.

    Args:
        peer: returns the addresses of the peer's peer URLs, and those of its client URLs.
        is_back: returns whether the peer has a new stream to this node.
    """
    for wait_s in EVIDENCE_WAITS_S:
        await asyncio.sleep(wait_s)
        if is_back():
            return False
        if await is_refused(*peer()):
            return not is_back()
    return False


async def is_refused(addresses: Collection[str], clients: Sequence[str]) -> bool:
    """Whether a port of the peer refuses connections, and none of `addresses` keeps a connection open."""
    refusals = await asyncio.gather(*map(_refuses, (*addresses, *clients)))
    return any(refusals) and not any(await asyncio.gather(*map(_accepts, addresses)))


async def _refuses(address: str) -> bool:
    try:
        async with asyncio.timeout(DIAL_WAIT_S):
            _, writer = await asyncio.open_connection(*_split(address))
    except OSError as error:
        # For a host name with several addresses, only the text of the exception contains the error numbers.
        return isinstance(error, ConnectionRefusedError) or f"[Errno {errno.ECONNREFUSED}]" in str(error)
    except ValueError:  # An invalid host name causes a ValueError.
        return False
    writer.close()
    return False


async def _accepts(address: str) -> bool:
    """Whether the server accepts a connection and either keeps it open or sends data, as gRPC's library does at once."""
    try:
        async with asyncio.timeout(DIAL_WAIT_S):
            reader, writer = await asyncio.open_connection(*_split(address))
    except (OSError, TimeoutError, ValueError):
        return False
    try:
        async with asyncio.timeout(DIAL_WAIT_S):
            return bool(await reader.read(1))
    except TimeoutError:
        return True
    except OSError:
        return False
    finally:
        writer.close()


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.removeprefix("https://").rpartition(":")
    return host.strip("[]"), int(port)
