"""A relay that delays connections. The proxy of `raftkv.lab` has coarser timers, and needs more processor time."""

from __future__ import annotations

import multiprocessing
import select
import socket
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress

from raftkv.lab.cluster.ports import LOOPBACK


@contextmanager
def listeners(count: int) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        yield [stack.enter_context(socket.create_server((LOOPBACK, 0))) for _ in range(count)]


@contextmanager
def relaying(targets: Mapping[socket.socket, int], round_trip_s: float) -> Iterator[None]:
    """Forward the connections of each listening socket to a port, until the block ends."""
    relay = multiprocessing.get_context("spawn").Process(target=_relay, args=(targets, round_trip_s / 2), daemon=True)
    relay.start()
    try:
        yield
    finally:
        relay.kill()
        relay.join()


def _relay(targets: Mapping[socket.socket, int], delay_s: float) -> None:
    """A receiver that does not read blocks all links, so this is for moderate loads."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    sinks: dict[socket.socket, socket.socket] = {}
    held: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        wait_s = max(0.0, held[0][0] - time.monotonic()) if held else None
        waiting: list[socket.socket | int] = [parent.sentinel, *targets, *sinks]
        for source in select.select(waiting, [], [], wait_s)[0]:
            if isinstance(source, int):
                return
            if source in targets:
                sinks |= _joined(source.accept()[0], targets[source])
                continue
            data = b""
            with suppress(ConnectionError):
                data = source.recv(65536)
            held.append((time.monotonic() + delay_s, sinks[source] if data else sinks.pop(source), data))
        while held and held[0][0] <= time.monotonic():
            _, sink, data = held.popleft()
            with suppress(OSError):  # The next read of this socket reports its end.
                if data:
                    sink.sendall(data)
                else:
                    sink.shutdown(socket.SHUT_RDWR)


def _joined(near: socket.socket, port: int) -> dict[socket.socket, socket.socket]:
    try:
        far = socket.create_connection((LOOPBACK, port))
    except ConnectionError:  # The member has not started yet.
        near.close()
        return {}
    for side in (near, far):
        side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {near: far, far: near}
