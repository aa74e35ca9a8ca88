"""The disturbances and the kinds of maintenance, and the deployments in which they happen."""

from __future__ import annotations

import http.client
import math
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Literal

from benchmarks.failover.faults import lacks_program
from benchmarks.failover.minority_cluster import Cluster
from benchmarks.hiccups.balancer import publish
from raftkv.pb import paths
from tests.rigs.hosted_members import Member
from tests.rigs.hosts import Host
from tests.rigs.strace import HANG_S, SlowDisk, missing_for_tracing
from tests.support import wait_for

Layout = Literal["three", "pair", "pods"]
HICCUP_S: Final = 2.0
DNS_LAG_S: Final = 15.0
"""Longer than the deadline of a call."""
STEP_S: Final = 60.0
STORED_KEYS: Final = 30_000
_NOBODY: Final = "02:00:00:00:00:00"


def lacks() -> str | None:
    """Return what this host lacks for the benchmark, if anything."""
    return "root" if os.geteuid() else lacks_program("ip", "etcd", "etcdctl")() or missing_for_tracing()


@dataclass
class Stop:
    """The time from a member's SIGTERM until its process has ended."""

    began: float
    ended: float = math.inf


class Deployment:
    """A cluster and its operator. The layout `pods` replaces /etc/hosts, so it needs a mount namespace."""

    def __init__(self, system: str, layout: Layout, hosts: Sequence[Host], directory: Path) -> None:
        self.clients_host, self.directory = hosts[-1], directory
        self.cluster = Cluster(system, hosts[1:] if layout == "pair" else hosts, directory)
        self.members = self.cluster.members
        self.stops: list[Stop] = []
        self.endpoints_file = directory / "endpoints.json"
        self._dns = {member.name: member.host.address for member in self.members}
        if layout == "pair":
            (record := directory / "record").mkdir()
            for member in self.members:
                member.flags = ["--tie-breaker", record.absolute().as_uri()]
        elif layout == "pods":
            self._use_names()

    def _use_names(self) -> None:
        self._publish({})
        (self.directory / "nsswitch.conf").write_text("hosts: files\n")
        for name in ("hosts", "nsswitch.conf"):
            subprocess.run(["mount", "--bind", self.directory / name, f"/etc/{name}"], check=True)
        urls = {name: f"http://{name}.test:2380" for name in self._dns}
        listed = ",".join(map("=".join, urls.items()))
        for member in self.members:
            member.flags = ["--initial-cluster", listed, "--initial-advertise-peer-urls", urls[member.name]]

    def _publish(self, addresses: dict[str, str]) -> None:
        self._dns |= addresses
        (self.directory / "hosts").write_text("".join(f"{at} {name}.test\n" for name, at in self._dns.items()))

    def leader_first(self) -> list[Member]:
        deadline = time.monotonic() + STEP_S
        while (leader := self.cluster.leader()) is None:
            if time.monotonic() > deadline:
                raise TimeoutError(f"no leader for {STEP_S:g} s")
            time.sleep(0.1)
        return sorted(self.members, key=lambda member: member is not leader)

    def restart(self, member: Member, *, moves: bool = False) -> None:
        """Restart a member as a deployment tool does, which only waits for /readyz."""
        self.route(without=member)
        self.stops.append(stop := Stop(time.monotonic()))
        member.send(signal.SIGTERM)
        wait_for(lambda: member.pid is None, f"the end of {member.name}", timeout_s=STEP_S)
        stop.ended = time.monotonic()
        if moves:
            self._move(member)
        member.start()
        wait_for(partial(_is_ready, member), f"/readyz of {member.name}", timeout_s=STEP_S)
        self.route()

    def route(self, *, without: Member | None = None) -> None:
        """Set the members to which the balancers send new connections."""
        publish(self.endpoints_file, [None if one is without else one.endpoint for one in self.members])

    def _move(self, member: Member) -> None:
        member.host = replace(member.host, address=f"{member.host.address}0")
        member.host.run("ip address flush dev eth0")
        member.host.run(f"ip address add {member.host.address}/24 dev eth0")
        update = threading.Timer(DNS_LAG_S, self._publish, [{member.name: member.host.address}])
        update.daemon = True
        update.start()


def _is_ready(member: Member) -> bool:
    with closing(http.client.HTTPConnection(member.endpoint, timeout=2.0)) as connection:
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == http.HTTPStatus.OK
        except OSError:
            time.sleep(0.05)
            return False


# Disturbances. Each is a context, in which one member is disturbed.

Disturbance = Callable[[Deployment, Member], AbstractContextManager[object]]


@contextmanager
def _paused(_deployment: Deployment, member: Member) -> Iterator[None]:
    member.send(signal.SIGSTOP)
    yield
    member.send(signal.SIGCONT)


@contextmanager
def _stalled(_deployment: Deployment, member: Member) -> Iterator[None]:
    assert member.pid is not None, f"{member.name} has ended"
    disk = SlowDisk(member.pid, HANG_S)
    yield
    disk.release()


@contextmanager
def _cut(deployment: Deployment, member: Member, *, from_clients: bool = False) -> Iterator[None]:
    """Drop packets in both directions. A wrong hardware address loses them without an error at the sender."""
    others = [other.host for other in deployment.members if other is not member]
    others += [deployment.clients_host] * from_clients

    # The programs stay, because starting them again would prolong the gap on a busy host.
    with ExitStack() as stack:
        links = []
        for host, targets in ((member.host, others), *((other, [member.host]) for other in others)):
            ip = stack.enter_context(
                subprocess.Popen(host.command("ip", "-batch", "-"), stdin=subprocess.PIPE, text=True)
            )
            links += [(ip, target.address) for target in targets]
        for ip, address in links:
            print(f"neighbour replace {address} dev eth0 lladdr {_NOBODY} nud permanent", file=ip.stdin, flush=True)
        yield
        for ip, address in links:
            print(f"neighbour replace {address} dev eth0 nud none", file=ip.stdin, flush=True)
    if any(ip.returncode for ip, _ in links):
        raise RuntimeError(f"the links of {member.name} could not be cut and restored")


def _hiccup(disturb: Disturbance, places: slice, seconds: float = HICCUP_S) -> Callable[[Deployment], None]:
    """`places` selects from the leader and its followers. The time to begin the disturbance is part of `seconds`."""

    def one(deployment: Deployment, until: float, member: Member) -> None:
        with disturb(deployment, member):
            time.sleep(max(0.0, until - time.monotonic()))

    def run(deployment: Deployment) -> None:
        members = deployment.leader_first()[places]
        with ThreadPoolExecutor(len(members)) as pool:
            list(pool.map(partial(one, deployment, time.monotonic() + seconds), members))

    return run


# Maintenance


def _etcdctl(member: Member, *words: str) -> None:
    command = ["etcdctl", "--endpoints", member.endpoint, f"--command-timeout={STEP_S:g}s", *words]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise RuntimeError(f"etcdctl {words[0]} at {member.name} has failed: {ended.stderr.strip()}")


def _fill(deployment: Deployment) -> None:
    leader = deployment.leader_first()[0]
    stored = leader.call(paths.RANGE, key=b"stored/", range_end=b"stored0", count_only=True).count
    for first in range(stored, STORED_KEYS, 125):
        keys = (b"stored/%06d" % number for number in range(first, first + 125))
        leader.call(paths.TXN, success=[{"request_put": {"key": key, "value": bytes(256)}} for key in keys])


def _defragment(deployment: Deployment) -> None:
    for member in reversed(deployment.leader_first()):
        _etcdctl(member, "defrag")


def _save_snapshot(deployment: Deployment) -> None:
    _etcdctl(deployment.leader_first()[0], "snapshot", "save", str(deployment.directory / "snapshot"))


def _move_leader(deployment: Deployment) -> None:
    deployment.cluster.elect(deployment.leader_first()[1])


def _restart_all(deployment: Deployment) -> None:
    for member in reversed(deployment.leader_first()):
        deployment.restart(member)


def _elect_last(deployment: Deployment) -> None:
    deployment.cluster.elect(deployment.members[-1])


def _move_pods(deployment: Deployment) -> None:
    """Two hosts are drained in turn. If the third pod moved, too, no name would lead to any member."""
    for member in deployment.members[1:]:
        deployment.restart(member, moves=True)


@dataclass(frozen=True)
class Row:
    """`prepare` runs before the clients start, and `happen` while they work."""

    title: str
    happen: Callable[[Deployment], None]
    layout: Layout = "three"
    prepare: Callable[[Deployment], None] = lambda _: None


_LEADER, _FOLLOWER, _FOLLOWERS, _ALL = slice(1), slice(1, 2), slice(1, 3), slice(3)

ROWS: Final = {
    "none": Row("nothing happens", lambda _: None),
    "pause-follower": Row("a follower pauses", _hiccup(_paused, _FOLLOWER)),
    "pause-leader": Row("the leader pauses", _hiccup(_paused, _LEADER)),
    "pause-two-short": Row("both followers pause for 0.7 s", _hiccup(_paused, _FOLLOWERS, 0.7)),
    "pause-two": Row("both followers pause", _hiccup(_paused, _FOLLOWERS)),
    "pause-all": Row("all members pause", _hiccup(_paused, _ALL)),
    "disk-follower": Row("a follower's disk stalls", _hiccup(_stalled, _FOLLOWER)),
    "disk-leader": Row("the leader's disk stalls", _hiccup(_stalled, _LEADER)),
    "disk-two": Row("both followers' disks stall", _hiccup(_stalled, _FOLLOWERS)),
    "disk-all": Row("all disks stall", _hiccup(_stalled, _ALL)),
    "gap-follower": Row("a follower is cut from its peers", _hiccup(_cut, _FOLLOWER)),
    "gap-leader": Row("the leader is cut from its peers", _hiccup(_cut, _LEADER)),
    "gap-two": Row("both followers are cut from everybody", _hiccup(partial(_cut, from_clients=True), _FOLLOWERS)),
    "gap-all-short": Row("all peer links are cut for 0.5 s", _hiccup(_cut, _FOLLOWERS, 0.5)),
    "gap-all": Row("all peer links are cut", _hiccup(_cut, _FOLLOWERS)),
    "move-leader": Row("move-leader", _move_leader),
    "restart": Row("rolling restart", _restart_all),
    "snapshot": Row(f"snapshot of {STORED_KEYS:,} keys", _save_snapshot, prepare=_fill),
    "defragment": Row("defragmentation of each member", _defragment, prepare=_fill),
    "restart-pair": Row("rolling restart of a pair", _restart_all, "pair"),
    "restart-pods": Row(f"two pods move, DNS lags by {DNS_LAG_S:g} s", _move_pods, "pods", _elect_last),
}
