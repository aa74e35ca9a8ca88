"""Clusters of raftkv or etcd with a delay between the members. Clients reach each member without a delay.

Each member advertises a port of one relay process as its peer URL. The proxy of `raftkv.lab` does not suit: its timers
have a grain of a millisecond, and it needs more processor time.
"""

from __future__ import annotations

import multiprocessing
import os
import select
import socket
import sys
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from benchmarks.failover.etcd_node import behind_gates
from raftkv.lab.cluster.ports import LOOPBACK, port_of


@contextmanager
def listeners(count: int) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        yield [stack.enter_context(socket.create_server((LOOPBACK, 0))) for _ in range(count)]


def advertising(gates: Sequence[socket.socket], command: Sequence[str]) -> list[str]:
    """Return a server command with which the members n1, n2, … advertise these ports."""
    return [sys.executable, "-m", __name__, ",".join(str(port_of(gate)) for gate in gates), *command]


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


if __name__ == "__main__":
    ports = {f"n{number}": port for number, port in enumerate(sys.argv[1].split(","), 1)}
    os.execvp(sys.argv[2], behind_gates(sys.argv[2:], ports))
