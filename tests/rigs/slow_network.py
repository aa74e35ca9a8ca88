"""Hosts in network namespaces, connected by links with a limited rate, a delay and packet loss. Needs root.

Not every kernel has netem, so a process forwards the packets between the hosts' TUN devices:

    python -m tests.rigs.slow_network BITS_PER_S ROUND_TRIP_S LOSS PID...
"""

from __future__ import annotations

import fcntl
import os
import random
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import astuple, dataclass

from tests.rigs.hosts import Host, namespace

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
"""Source: linux/if_tun.h."""
QUEUE_S = 0.1
"""A packet that would wait longer for its sender's link is dropped, as by a router."""
URGENT = ("setsid", "nice", "-n", "-20")
"""Runs a command ahead of the other work on this host, because a process that waits for a processor looks like a broken
link. Linux can share the processors between sessions first, and then a nice value counts only within its session.
"""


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
def wide_area_devices(hosts: Sequence[Host], link: Link) -> Iterator[None]:
    """Give each host the device `wan`, which leads to the other hosts."""
    with ExitStack() as stack:
        arguments = [*map(str, astuple(link)), *(str(host.pid) for host in hosts)]
        command = [*URGENT, "unshare", "--net", sys.executable, "-m", __name__, *arguments]
        network = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(network.kill)
        assert network.stdout is not None
        assert network.stdout.readline() == "ready\n"
        for host in hosts:
            host.run("ip link set wan txqueuelen 10000 up")
        yield


def _device_in(pid: str) -> int:
    """Create a TUN device, and move it to the namespace of a process."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
    subprocess.run(["ip", "link", "set", "wan", "netns", pid], check=True)
    return device


def _forward(devices: Sequence[int], link: Link) -> None:
    by_address = {bytes([10, 0, 0, number]): device for number, device in enumerate(devices, start=1)}
    in_flight: dict[int, deque[tuple[float, bytes]]] = {device: deque() for device in devices}
    busy_until = dict.fromkeys(devices, 0.0)
    rng = random.Random(1)
    while True:
        due = min((packets[0][0] for packets in in_flight.values() if packets), default=None)
        readable, _, _ = select.select(devices, [], [], None if due is None else max(0.0, due - time.monotonic()))
        now = time.monotonic()
        for device in readable:
            packet = os.read(device, 2048)
            is_routable = packet[0] >> 4 == 4 and packet[16:20] in by_address
            if is_routable and busy_until[device] - now < QUEUE_S and rng.random() >= link.loss:
                busy_until[device] = max(now, busy_until[device]) + 8 * len(packet) / link.bits_per_s
                in_flight[device].append((busy_until[device] + link.round_trip_s / 2, packet))
        for packets in in_flight.values():
            while packets and packets[0][0] <= now:
                _, packet = packets.popleft()
                os.write(by_address[packet[16:20]], packet)


if __name__ == "__main__":
    opened = [_device_in(pid) for pid in sys.argv[4:]]
    os.write(sys.stdout.fileno(), b"ready\n")
    _forward(opened, Link(*map(float, sys.argv[1:4])))
