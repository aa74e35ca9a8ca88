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
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress

from raftkv.net.connecting import resolved
from raftkv.net.lookup import LOOKUP_WAIT_MIN_S, is_ip_address

DIAL_WAIT_S = 0.1
"""Timeout of a lookup, or of an attempt to connect to a nearby peer. A refusal is reported long before it ends."""
EVIDENCE_WAITS_S = (0.0, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1)
"""Delay before each attempt to connect to a peer whose stream broke."""
DIAL_STEPS = 10
"""A stall of this process uses up only one of these steps of a timeout. Connecting takes about five iterations of the loop."""


async def has_died(
    peer: Callable[[], tuple[Collection[str], Sequence[str]]], is_back: Callable[[], bool], round_trip_s: float = 0.0
) -> bool:
    """Return whether a peer's process has ended, after the stream to this peer broke. Several attempts to connect are
    necessary, because a process that is ending closes its sockets one after the other.

    Args:
        peer: returns the addresses of the peer's peer URLs, and those of its client URLs.
        is_back: returns whether the peer has a new stream to this node.
        round_trip_s: the last round trip to the peer, which extends the timeouts.
    """
    for wait_s in EVIDENCE_WAITS_S:
        await asyncio.sleep(wait_s)
        if is_back():
            return False
        if await is_refused(*peer(), wait_s=DIAL_WAIT_S + 2 * round_trip_s):
            return not is_back()
    return False


async def is_refused(addresses: Collection[str], clients: Sequence[str], *, wait_s: float = DIAL_WAIT_S) -> bool:
    """Whether a port of the peer refuses connections, and none of `addresses` keeps a connection open."""
    peer_ports = await _ports_of(addresses)
    client_ports = await _ports_of(clients)
    refusals = await asyncio.gather(*(_refuses(*port, wait_s) for port in (*peer_ports, *client_ports)))
    return any(refusals) and not any(await asyncio.gather(*(_accepts(*port, wait_s) for port in peer_ports)))


async def _ports_of(addresses: Iterable[str]) -> list[tuple[str, int]]:
    """Return the IP addresses and ports behind these addresses. A name that cannot be looked up at once has none."""
    found = []
    for address in addresses:
        with suppress(OSError, ValueError):  # An invalid host name or port causes a ValueError.
            host, port = _split(address)
            if is_ip_address(host):
                found.append((host, port))
                continue
            async with asyncio.timeout(DIAL_WAIT_S):
                found += [one[:2] for _, one in await resolved(host, port, LOOKUP_WAIT_MIN_S)]
    return found


async def _refuses(host: str, port: int, wait_s: float) -> bool:
    try:
        async with _timeout_in_steps(wait_s):
            _, writer = await asyncio.open_connection(host, port)
    except (OSError, ValueError) as error:
        return isinstance(error, ConnectionRefusedError)
    writer.close()
    return False


async def _accepts(host: str, port: int, wait_s: float) -> bool:
    """Whether the server accepts a connection and either keeps it open or sends data, as gRPC's library does at once."""
    try:
        async with _timeout_in_steps(wait_s):
            reader, writer = await asyncio.open_connection(host, port)
    except (OSError, ValueError):
        return False
    try:
        async with asyncio.timeout(wait_s):
            return bool(await reader.read(1))
    except TimeoutError:
        return True
    except OSError:
        return False
    finally:
        writer.close()


@asynccontextmanager
async def _timeout_in_steps(wait_s: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but a stall of this process is not mistaken for the silence of the peer."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def step(left: int) -> None:
        nonlocal timer
        if left:
            timer = loop.call_later(wait_s / DIAL_STEPS, step, left - 1)
        else:
            limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        timer = loop.call_later(wait_s / DIAL_STEPS, step, DIAL_STEPS - 1)
        try:
            yield
        finally:
            timer.cancel()


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.removeprefix("https://").rpartition(":")
    return host.strip("[]"), int(port)
