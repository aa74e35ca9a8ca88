"""A cluster of raftkv or etcd whose members have a network namespace each, and the faults that last at one of them."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.failover.faults import lacks_program
from benchmarks.harness.systems import COMMANDS
from raftkv.pb import paths
from tests.rigs import hosted_members
from tests.rigs.disks import missing_for_disks
from tests.rigs.hosted_members import Member
from tests.rigs.hosts import Host
from tests.rigs.slow_network import Link, wide_area_devices
from tests.rigs.strace import HANG_S, SlowDisk, missing_for_tracing
from tests.support import wait_for

HEAL_S = 20.0
SMALL_QUOTA_BYTES = 1 << 20
FREE_BYTES = 32 << 20
FAR_S = 0.6


class Cluster:
    """Members on all hosts but the last, which is for a clone."""

    def __init__(self, system: str, hosts: Sequence[Host], directory: Path) -> None:
        named = {f"n{number}": host for number, host in enumerate(hosts[:-1], start=1)}
        listed = ",".join(f"{name}=http://{host.address}:2380" for name, host in named.items())
        self.members = [Member(COMMANDS[system], name, host, directory / name, listed) for name, host in named.items()]
        self.sick = self.members[-1]
        self.clone = Member(COMMANDS[system], self.sick.name, hosts[-1], directory / "clone", listed)

    def close(self) -> None:
        for member in (*self.members, self.clone):
            member.kill()

    def endpoints(self, first: int) -> list[str]:
        """Return all client addresses, rotated by `first` places."""
        count = len(self.members)
        return [self.members[(first + step) % count].endpoint for step in range(count)]

    def start(self) -> None:
        hosted_members.start_all(self.members)

    def heals(self, within_s: float = HEAL_S) -> bool:
        return hosted_members.heal(self.members, within_s)

    def leader(self) -> Member | None:
        return hosted_members.leader_of(self.members)

    def elect(self, member: Member) -> None:
        hosted_members.elect(member, self.members)


# Faults. Each is a context, in which `Cluster.sick` has the fault.


@contextmanager
def narrow_link(cluster: Cluster) -> Iterator[None]:
    run = cluster.sick.host.run
    run("tc qdisc add dev eth0 root tbf rate 500kbit burst 4kb latency 200ms")
    yield
    run("tc qdisc del dev eth0 root")


@contextmanager
def distant_link(cluster: Cluster, round_trip_s: float = FAR_S) -> Iterator[None]:
    """Only the packets between members are delayed. The routes end with their devices."""
    *near, far = hosts = [member.host for member in cluster.members]
    with wide_area_devices(hosts, Link(round_trip_s=round_trip_s)):
        for host in near:
            host.run(f"ip route add {far.address} dev wan")
            far.run(f"ip route add {host.address} dev wan")
        yield


@contextmanager
def slow_disk(cluster: Cluster, *, delay_s: float) -> Iterator[None]:
    assert cluster.sick.pid is not None, "the member has ended"
    disk = SlowDisk(cluster.sick.pid, delay_s)
    try:
        yield
    finally:
        disk.release()


@contextmanager
def nearly_full_disk(cluster: Cluster) -> Iterator[None]:
    ballast = cluster.sick.data / "lost+found" / "ballast"
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(ballast).free - FREE_BYTES)
    yield
    ballast.unlink()


@contextmanager
def _alternating(*steps: tuple[Callable[[], None], float]) -> Iterator[None]:
    """Call each function in turn, and wait for its seconds. The last turn is completed."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.is_set():
            for step, seconds in steps:
                step()
                ended.wait(seconds)

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        repeating.result()


def slow_processor(cluster: Cluster) -> AbstractContextManager[None]:
    send = cluster.sick.send
    return _alternating((partial(send, signal.SIGSTOP), 0.095), (partial(send, signal.SIGCONT), 0.005))


def crash_loop(cluster: Cluster) -> AbstractContextManager[None]:
    return _alternating((cluster.sick.kill, 0.5), (cluster.sick.start, 2.5))


@contextmanager
def _restarted(cluster: Cluster, *flags: str, environment: Sequence[str] = ()) -> Iterator[None]:
    """The fault begins when the member runs again, and has the role that it had."""
    sick, was_leader = cluster.sick, cluster.leader() is cluster.sick
    sick.kill()
    sick.start(*flags, environment=environment)
    wait_for(lambda: sick.accepts(paths.RANGE, key=b"healed"), "the restarted member")
    if was_leader:
        cluster.elect(sick)
    yield
    sick.kill()


def wrong_clock(cluster: Cluster) -> AbstractContextManager[None]:
    """`faketime` itself would run the node as its child, which signals do not reach."""
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    only_wall_clock = ("FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0")
    return _restarted(cluster, environment=(f"LD_PRELOAD={library}", "FAKETIME=+2h", *only_wall_clock))


def small_quota(cluster: Cluster) -> AbstractContextManager[None]:
    cluster.sick.call(paths.PUT, key=b"ballast", value=bytes(SMALL_QUOTA_BYTES))
    return _restarted(cluster, "--quota-backend-bytes", str(SMALL_QUOTA_BYTES))


@contextmanager
def running_clone(cluster: Cluster) -> Iterator[None]:
    cluster.sick.send(signal.SIGSTOP)
    subprocess.run(["cp", "-a", cluster.sick.data, cluster.clone.data], check=True)
    cluster.sick.send(signal.SIGCONT)
    with _alternating((cluster.clone.start, 3.0)):
        yield
    cluster.clone.kill()


@dataclass(frozen=True)
class LastingFault:
    """See `faults.Fault`. `systems` are those into which it can be injected."""

    title: str
    make: Callable[[Cluster], AbstractContextManager[object]]
    lacks: Callable[[], str | None] = lambda: None
    own_disk: bool = False
    systems: tuple[str, ...] = tuple(COMMANDS)


LASTING_FAULTS = {
    "healthy": LastingFault("no fault", nullcontext),
    "narrow-link": LastingFault("sends 500 kbit/s", narrow_link, lacks_program("tc")),
    "other-region": LastingFault("100 ms from its peers", partial(distant_link, round_trip_s=0.1)),
    "distant-link": LastingFault("600 ms from its peers", distant_link),
    "slow-disk": LastingFault("a disk write takes 100 ms", partial(slow_disk, delay_s=0.1), missing_for_tracing),
    "hanging-disk": LastingFault("the disk hangs", partial(slow_disk, delay_s=HANG_S), missing_for_tracing),
    "nearly-full-disk": LastingFault("32 MiB are free", nearly_full_disk, missing_for_disks, own_disk=True),
    "slow-processor": LastingFault("runs for 5 ms in 100", slow_processor),
    # Go reads the clock without the C library, so faketime has no effect on etcd.
    "wrong-clock": LastingFault("clock 2 h ahead", wrong_clock, lacks_program("faketime"), systems=("raftkv",)),
    "small-quota": LastingFault("quota below the data", small_quota),
    "crash-loop": LastingFault("killed every 3 s", crash_loop),
    "clone": LastingFault("a clone runs", running_clone),
}
