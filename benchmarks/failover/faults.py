"""The faults that the failover benchmark injects into the leader of raftkv or etcd, by name, with the functions that
heal them.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass

from benchmarks.failover.gated_cluster import System
from tests.rigs.disks import missing_for_disks
from tests.rigs.strace import HANG_S, SlowDisk, missing_for_tracing


@dataclass(frozen=True, kw_only=True)
class Fault:
    """A fault that the benchmark injects into the leader.

    Attributes:
        title: description of the fault in reports.
        make: function that injects the fault into the leader, and returns a function that heals the fault.
        hold_s: minimum duration of the fault in seconds. The fault lasts longer if clients cannot write again yet.
        value_bytes: size of the values that clients write during the fault.
        own_disks: whether each node needs a separate disk.
        round_trip_s: round trip between the nodes. Clients are next to every node.
        lacks: function that returns why this host cannot inject the fault, or None if it can.
    """

    title: str
    make: Callable[[System, str], Callable[[], None]]
    hold_s: float = 2.0
    value_bytes: int = 256
    own_disks: bool = False
    round_trip_s: float = 0.0
    lacks: Callable[[], str | None] = lambda: None


def nothing(system: System, leader: str) -> Callable[[], None]:
    """Inject no fault. A round without a fault shows how much a busy host delays the writer."""
    return lambda: None


def kill(system: System, leader: str) -> Callable[[], None]:
    system.cluster.kill(leader)
    return lambda: system.cluster.start([leader])


def terminate(system: System, leader: str) -> Callable[[], None]:
    system.cluster.stop(leader)
    return lambda: system.cluster.start([leader])


def move_leader(system: System, leader: str) -> Callable[[], None]:
    system.move_leader(leader, _others(system, leader)[0])
    return lambda: None


def pause(system: System, leader: str) -> Callable[[], None]:
    system.cluster.pause(leader)
    return lambda: system.cluster.resume(leader)


def isolate(system: System, leader: str) -> Callable[[], None]:
    system.cut_clients([leader])
    system.cut_peers(system.both_ways(leader, _others(system, leader)))
    return system.heal_links


def cut_from_peers(system: System, leader: str) -> Callable[[], None]:
    system.cut_peers(system.both_ways(leader, _others(system, leader)))
    return system.heal_links


def mute(system: System, leader: str) -> Callable[[], None]:
    system.cut_peers([(leader, other) for other in _others(system, leader)])
    return system.heal_links


def deafen(system: System, leader: str) -> Callable[[], None]:
    system.cut_peers([(other, leader) for other in _others(system, leader)])
    return system.heal_links


def cut_one_link(system: System, leader: str) -> Callable[[], None]:
    system.cut_peers(system.both_ways(leader, _others(system, leader)[:1]))
    return system.heal_links


def stall_disk(system: System, leader: str) -> Callable[[], None]:
    pid = system.cluster.pid(leader)
    assert pid is not None, f"{leader} has no process"
    disk = SlowDisk(pid, HANG_S)

    def heal() -> None:
        disk.release()
        if system.cluster.pid(leader) is None:
            system.cluster.start([leader])

    return heal


def fill_disk(system: System, leader: str) -> Callable[[], None]:
    """Fill the leader's disk. This fault requires a separate disk for the leader."""
    data = system.cluster.data_path(leader)
    ballast = data / "lost+found" / "ballast"
    handle = os.open(ballast, os.O_CREAT | os.O_WRONLY)
    try:
        while (free := shutil.disk_usage(data).free) > 0:
            os.posix_fallocate(handle, os.fstat(handle).st_size, free)
    except OSError:
        pass  # This error means that the disk is full.
    finally:
        os.close(handle)

    def heal() -> None:
        ballast.unlink()
        if system.cluster.pid(leader) is None:
            system.cluster.start([leader])

    return heal


def _others(system: System, leader: str) -> list[str]:
    return [name for name in system.names if name != leader]


def lacks_program(*names: str) -> Callable[[], str | None]:
    return lambda: next((name for name in names if shutil.which(name) is None), None)


FAULTS: dict[str, Fault] = {
    "none": Fault(title="no fault", make=nothing, hold_s=1.0),
    "kill": Fault(title="kill -9", make=kill),
    "sigterm": Fault(title="SIGTERM", make=terminate),
    "move-leader": Fault(title="move-leader", make=move_leader, hold_s=1.0),
    "sigstop": Fault(title="SIGSTOP", make=pause),
    "isolate": Fault(title="cut from everybody", make=isolate),
    "cut-peers": Fault(title="cut from its peers, clients reach it", make=cut_from_peers),
    "mute": Fault(title="cannot send to its peers", make=mute),
    "deaf": Fault(title="cannot receive from its peers", make=deafen),
    "one-link": Fault(title="cut from one of two followers", make=cut_one_link),
    "kill-far": Fault(title="kill -9, members 30 ms apart", make=kill, round_trip_s=0.03),
    "sigstop-far": Fault(title="SIGSTOP, members 30 ms apart", make=pause, round_trip_s=0.03),
    "disk-stall": Fault(title="every fsync hangs", make=stall_disk, lacks=missing_for_tracing, hold_s=5.0),
    "disk-full": Fault(
        title="disk full", make=fill_disk, lacks=missing_for_disks, hold_s=8.0, value_bytes=32 * 1024, own_disks=True
    ),
}
