"""Connects to a host name on the event loop, although some of its addresses might not answer.

The addresses are tried in parallel, each a moment after the previous one. asyncio can do this, but uvloop cannot.

Source: RFC 8305 (Happy Eyeballs).
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

from raftkv.net.lookup import Addresses, addresses_of, is_ip_address, name_of

NEXT_ADDRESS_S: Final = 0.25
"""Time after which the next address is tried in parallel."""
SMALL_SEGMENT_BYTES: Final = 1220
"""Fits into a packet of 1,280 bytes, which every route for IPv6 must carry. A tunnel on a backup route can drop larger
packets without a notice. The limit holds in both directions, but can only be set before connecting.
"""


def is_remote_address(host: str) -> bool:
    """Return whether this is an IP address, and not one of the loopback device."""
    with suppress(ValueError):
        return not ip_address(host).is_loopback
    return False


async def resolved(host: str, port: int, lookup_wait_s: float | None = None) -> Addresses:
    """Like `lookup.known_addresses`, on the event loop. The caller sets the time limit.

    If the lookup takes longer than `lookup_wait_s`, the addresses from an earlier one are returned.
    """
    if is_ip_address(host):
        return addresses_of(host, port)
    name = name_of(host)
    lookup = name.look_up()
    if name.answer:
        with suppress(OSError):
            async with asyncio.timeout(name.wait_s(lookup_wait_s)):
                await asyncio.wrap_future(lookup)
    if not name.answer:
        await asyncio.wrap_future(lookup)
    return name.addresses(lookup, port)


async def first_to_accept(addresses: Addresses, *, small_packets: bool = False) -> socket.socket:
    """Return a socket that is connected to one of the addresses. The caller sets the time limit.

    Raises:
        OSError: all attempts have failed; the error is that of the first address.
    """
    untried = list(addresses)
    attempts: list[asyncio.Task[socket.socket]] = []
    winner = None
    try:
        while winner is None:
            if untried:
                attempts.append(asyncio.create_task(_connect(*untried.pop(0), small_packets)))
            running = [attempt for attempt in attempts if not attempt.done()]
            if not running:
                return attempts[0].result()
            wait_s = NEXT_ADDRESS_S if untried else None
            await asyncio.wait(running, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            winner = next((one.result() for one in attempts if one.done() and one.exception() is None), None)
        return winner
    finally:
        for attempt in attempts:
            if not attempt.done():
                attempt.cancel()
            elif not attempt.cancelled() and attempt.exception() is None and attempt.result() is not winner:
                attempt.result().close()


async def hand_to_loop(connection: socket.socket, protocol: asyncio.Protocol, **security: Any) -> None:
    """Like `loop.create_connection` with a socket.

    If the first write fails, uvloop 0.23 closes the descriptor, but leaves its number in the socket object. Its
    finalizer would then close whichever file or connection has got that number.
    """
    loop = asyncio.get_running_loop()
    try:
        await loop.create_connection(lambda: protocol, sock=connection, **security)
    finally:
        if isinstance(loop, getattr(sys.modules.get("uvloop"), "Loop", ())):
            connection.detach()


def close_once(transport: asyncio.BaseTransport) -> None:
    """Close a transport unless it is closing. After a second call, asyncio's TLS transport fails in every method."""
    if not transport.is_closing():
        transport.close()


async def _connect(family: int, address: Any, small_packets: bool) -> socket.socket:
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if small_packets and is_remote_address(address[0]):
            with suppress(OSError):  # macOS and Windows refuse it.
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SMALL_SEGMENT_BYTES)
        await _sock_connect(connection, address)
    except BaseException:
        connection.close()
        raise
    return connection


async def _sock_connect(connection: socket.socket, address: Any) -> None:
    """Uvloop's `sock_connect` looks up even an IP address, on a few threads that the program's own lookups can occupy."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.BaseEventLoop):  # That of Windows has no `add_writer`.
        await loop.sock_connect(connection, address)
        return
    with suppress(BlockingIOError):
        connection.connect(address)
    ended = asyncio.Event()
    loop.add_writer(connection.fileno(), ended.set)
    try:
        await ended.wait()
    finally:
        loop.remove_writer(connection.fileno())
    if number := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(number, os.strerror(number))
