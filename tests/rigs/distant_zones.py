"""Members in zones that are apart, and that can go dark. Needs root.

    with distant_zones({"ab": 2, "ac": 30, "bc": 30}, "a1 b1 c1", directory) as zones, zones.inside("a"):
        zones.start()
        zones.darken("ab")

A zone is a letter and a network namespace. A member's name is its zone and a digit from 1 to 9.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

from raftkv.lab.cluster import SERVE
from tests.rigs.hosted_members import START_S, Member, elect, leader_of, start_all
from tests.rigs.hosts import Host, namespace
from tests.rigs.name_server import NameServer
from tests.rigs.resolver import use_name_servers
from tests.rigs.slow_network import Link, RoundTrips, wide_area_devices


def missing_for_zones() -> str | None:
    """Return what this host lacks, if anything."""
    if os.geteuid() != 0 or not Path("/dev/net/tun").exists():
        return "root and /dev/net/tun"
    return ", ".join(name for name in ("ip", "nsenter", "unshare") if not shutil.which(name)) or None


class Zones:
    """The zones and their members. Calls to members work only `inside` a zone."""

    def __init__(
        self,
        members: Mapping[str, Member],
        pids: Mapping[str, int],
        round_trips_ms: Mapping[str, float],
        set_round_trips: Callable[[RoundTrips], None],
    ) -> None:
        self.members = members
        self._pids = pids
        self._round_trips_ms = round_trips_ms
        self._set_round_trips = set_round_trips
        self.darken()

    def darken(self, *names: str) -> None:
        """Drop all packets of these zones ("b") or links ("ab"), and no others."""
        self._set_round_trips(
            {
                (self._pids[link[0]], self._pids[link[1]]): None if {*link, link, link[::-1]} & {*names} else ms / 1000
                for link, ms in self._round_trips_ms.items()
            }
        )

    @contextmanager
    def inside(self, zone: str) -> Iterator[None]:
        """Move this thread into a zone. The sockets, threads and processes that it creates there stay there."""
        own, target = Path("/proc/thread-self/ns/net"), Path(f"/proc/{self._pids[zone]}/ns/net")
        with own.open("rb") as former, target.open("rb") as entered:
            _enter(entered)
            try:
                yield
            finally:
                _enter(former)

    @contextmanager
    def name_servers(self, names: str) -> Iterator[None]:
        """Serve the members' names on hosts such as "a0 b1", and `use_name_servers` for the rest of this process."""
        records = {member.advertised_host: member.host.address for member in self.members.values()}
        use_name_servers([address_of(name) for name in names.split()])
        with ExitStack() as servers:
            for name in names.split():
                with self.inside(name[0]):
                    servers.enter_context(NameServer(address_of(name), records))
            yield

    def client_host(self, zone: str) -> Host:
        return Host(address_of(f"{zone}0"), self._pids[zone])

    def endpoints(self, names: str = "") -> list[str]:
        """Return the client addresses of members such as "c1 a1", or of all."""
        return [f"{self.members[name].advertised_host}:2379" for name in names.split() or self.members]

    def start(self) -> None:
        """Start the members that do not run, and wait until all serve."""
        start_all(self.members.values())

    def leader(self) -> str:
        """Wait for a leader, and return its name."""
        end = time.monotonic() + START_S
        while (leader := leader_of(self.members.values())) is None:
            if time.monotonic() > end:
                raise TimeoutError(f"no leader within {START_S:g} s")
            time.sleep(0.1)
        return leader.name

    def elect(self, name: str) -> None:
        elect(self.members[name], self.members.values())


@contextmanager
def distant_zones(
    round_trips_ms: Mapping[str, float],
    names: str,
    directory: Path,
    command: Sequence[str] = SERVE,
    *,
    domain: str = "",
) -> Iterator[Zones]:
    """Create the zones, and members that do not run yet. Zones whose link is not listed are not apart.

    With a `domain`, members advertise host names, which need `Zones.name_servers`.
    """
    with ExitStack() as stack:
        pids = {zone: namespace(stack) for zone in sorted(set("".join(round_trips_ms)))}
        clients = [f"{zone}0" for zone in pids]
        hosts = {name: Host(address_of(name), pids[name[0]]) for name in (*clients, *names.split())}
        set_round_trips = stack.enter_context(wide_area_devices(list(hosts.values()), Link(1e9, 0.0)))
        for host in hosts.values():
            host.run(f"ip address add {host.address}/24 dev wan")
            host.run("ip link set lo up")
        advertised = {name: f"{name}.{domain}" if domain else address_of(name) for name in names.split()}
        listed = ",".join(f"{name}=http://{host}:2380" for name, host in advertised.items())
        members = {name: Member(command, name, hosts[name], directory / name, listed) for name in names.split()}
        for name, member in members.items():
            member.advertised_host = advertised[name]
            if command[0] != "etcd":
                member.flags += ["--zone", name[0]]
            stack.callback(member.kill)
        yield Zones(members, pids, round_trips_ms, set_round_trips)


def address_of(name: str) -> str:
    """Return 192.0.2.21 for "b1". No real host has such an address (RFC 5737). The clients of a zone have the digit 0."""
    return f"192.0.2.{ord(name[0]) - ord('a') + 1}{name[1]}"


def _enter(space: BinaryIO) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(space.fileno(), 0):  # `os.setns` needs Python 3.12.
        raise OSError(ctypes.get_errno(), f"cannot enter {space.name}")
