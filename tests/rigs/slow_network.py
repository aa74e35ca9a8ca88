"""Hosts in network namespaces, connected by links with a limited rate, a delay and packet loss. Needs root.

Not every kernel has netem, so a process forwards the packets between the hosts' TUN devices:

    python -m tests.rigs.slow_network BITS_PER_S ROUND_TRIP_S LOSS PID=ADDRESS,ADDRESS...

Unlike a relay of TCP connections, this shows the distance to the kernel.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import select
import socket
import struct
import subprocess
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import astuple, dataclass

from tests.rigs.hosts import Host, namespace

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
"""Source: linux/if_tun.h."""
QUEUE_S = 0.1
"""A packet that would wait longer for its sender's link is dropped, as by a router."""
URGENT = ("setsid", "nice", "-n", "-20")
"""Runs the relay ahead of the other work on this host, because a relay that waits for a processor looks like a broken
link. Linux can share the processors between sessions first, and then a nice value counts only within its session.
"""

RoundTrips = Mapping[tuple[int, int], float | None]
"""Seconds that replace `Link.round_trip_s` between two namespaces, by `Host.pid`. None drops all their packets."""


@dataclass(frozen=True)
class Link:
    """What each host can send to all others together. `loss` is the share of the packets that are dropped."""

    bits_per_s: float = 100e6
    round_trip_s: float = 0.01
    loss: float = 0.0


@contextmanager
def distant_hosts(count: int, link: Link) -> Iterator[Sequence[Host]]:
    """Hosts with the addresses 10.0.0.1, 10.0.0.2, …, which reach only each other."""
    with ExitStack() as stack:
        hosts = [Host(f"10.0.0.{number}", namespace(stack)) for number in range(1, count + 1)]
        stack.enter_context(wide_area_devices(hosts, link))
        for host in hosts:
            host.run(f"ip address add {host.address}/24 dev wan")
            host.run("ip link set lo up")
        yield hosts


@contextmanager
def wide_area_devices(hosts: Sequence[Host], link: Link) -> Iterator[Callable[[RoundTrips], None]]:
    """Give each namespace the device `wan`, which leads to the others. Yields a function that sets their distances."""
    spaces = {host.pid: host for host in hosts}
    routes = [f"{pid}={','.join(host.address for host in hosts if host.pid == pid)}" for pid in spaces]
    command = [*URGENT, "unshare", "--net", sys.executable, "-m", __name__, *map(str, astuple(link)), *routes]
    with ExitStack() as stack:
        network = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(network.kill)

        def set_round_trips(round_trips: RoundTrips) -> None:
            assert network.stdin is not None
            assert network.stdout is not None
            os.write(network.stdin.fileno(), json.dumps(list(round_trips.items())).encode() + b"\n")
            assert network.stdout.readline() == b"ready\n"

        set_round_trips({})
        for host in spaces.values():
            host.run("ip link set wan txqueuelen 10000 up")
        yield set_round_trips


def _device_in(pid: int) -> int:
    """Create a TUN device, and move it to the namespace of a process."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
    subprocess.run(["ip", "link", "set", "wan", "netns", str(pid)], check=True)
    return device


class _Router:
    """Forwards packets between the devices."""

    def __init__(self, link: Link, routes: Sequence[str]) -> None:
        self._link = link
        self._devices: dict[int, int] = {}
        self._by_address: dict[bytes, int] = {}
        for route in routes:
            pid, addresses = route.split("=")
            device = self._devices[int(pid)] = _device_in(int(pid))
            self._by_address |= dict.fromkeys(map(socket.inet_aton, addresses.split(",")), device)
        self._round_trips_s: dict[tuple[int, int], float | None] = {}
        self._in_flight: dict[tuple[int, int], deque[tuple[float, bytes]]] = defaultdict(deque)
        self._busy_until = dict.fromkeys(self._devices.values(), 0.0)
        self._rng = random.Random(1)

    def run(self) -> None:
        """Run until the standard input ends. Each of its lines has new round trips."""
        orders = sys.stdin.fileno()
        while True:
            due = min((packets[0][0] for packets in self._in_flight.values() if packets), default=None)
            wait_s = None if due is None else max(0.0, due - time.monotonic())
            readable, _, _ = select.select([orders, *self._devices.values()], [], [], wait_s)
            now = time.monotonic()
            for source in readable:
                if source != orders:
                    self._accept(source, now)
                elif line := sys.stdin.readline():
                    self._set_round_trips(line)
                else:
                    return
            for (_, target), packets in self._in_flight.items():
                while packets and packets[0][0] <= now:
                    os.write(target, packets.popleft()[1])

    def _set_round_trips(self, line: str) -> None:
        self._round_trips_s = {}
        for pids, seconds in json.loads(line):
            one, other = (self._devices[pid] for pid in pids)
            self._round_trips_s[one, other] = self._round_trips_s[other, one] = seconds
        os.write(sys.stdout.fileno(), b"ready\n")

    def _accept(self, source: int, now: float) -> None:
        link, packet = self._link, os.read(source, 2048)
        target = self._by_address.get(packet[16:20])
        if packet[0] >> 4 != 4 or target is None:
            return
        round_trip_s = self._round_trips_s.get((source, target), link.round_trip_s)
        if round_trip_s is not None and self._busy_until[source] - now < QUEUE_S and self._rng.random() >= link.loss:
            self._busy_until[source] = max(now, self._busy_until[source]) + 8 * len(packet) / link.bits_per_s
            self._in_flight[source, target].append((self._busy_until[source] + round_trip_s / 2, packet))


if __name__ == "__main__":
    _Router(Link(*map(float, sys.argv[1:4])), sys.argv[4:]).run()
