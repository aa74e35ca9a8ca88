"""Reserves free TCP ports on loopback, so that clusters that start at the same time never share a port.

A port is reserved by a socket that is bound but never listens. The kernel does not assign it to other processes, but a
server can listen on it with SO_REUSEADDR, as gRPC, Go and asyncio do. `hold_ports` first binds without SO_REUSEADDR,
which fails for a port that another cluster has reserved. All processes of a cluster inherit these sockets, so the ports
of a stopped node stay reserved, and refuse connections.

Only Linux lets a server listen on a port that another socket has bound. Elsewhere, ports are chosen but not reserved.
"""

from __future__ import annotations

import random
import socket
import sys
from collections.abc import Iterable
from pathlib import Path

from raftkv.lab.errors import LabError

LOOPBACK = "127.0.0.1"
CAN_RESERVE_PORTS = sys.platform == "linux"
_LOWEST_PORT = 12_000
_ATTEMPTS_MAX = 4_000


def hold_ports(count: int) -> list[socket.socket]:
    """Reserve ``count`` free ports that the kernel does not use for outgoing connections.

    Raises:
        LabError: there are not enough free ports.
    """
    lowest, highest = _LOWEST_PORT, max(_first_ephemeral_port() - 1, _LOWEST_PORT + 2_000)
    held: list[socket.socket] = []
    for _ in range(_ATTEMPTS_MAX):
        if len(held) == count:
            return held
        holder = _bind(random.randint(lowest, highest), share=False)
        if holder is not None:
            held.append(holder)
    for holder in held:
        holder.close()
    raise LabError(f"cannot find {count} free ports on {LOOPBACK} between {lowest} and {highest}")


def hold_again(ports: Iterable[int]) -> list[socket.socket]:
    """Reserve the ports of an existing cluster again, except for ports on which a server already listens."""
    holders = (_bind(port, share=True) for port in ports)
    return [holder for holder in holders if holder is not None]


def port_of(holder: socket.socket) -> int:
    """Return the port that a socket reserves."""
    port: int = holder.getsockname()[1]
    return port


def is_taken(port: int) -> bool:
    """Return whether a server listens on the port."""
    holder = _bind(port, share=True)
    if holder is None:
        return True
    holder.close()
    return False


def _bind(port: int, *, share: bool) -> socket.socket | None:
    holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        if share:
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((LOOPBACK, port))
        # This option allows a server to listen on the reserved port.
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    except OSError:
        holder.close()
        return None
    return holder


def _first_ephemeral_port() -> int:
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return 32_768
