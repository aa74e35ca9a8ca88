"""Keys with a TTL end by the time that has passed, whatever a minority of the wall clocks shows.

The leader estimates this time, also across a *stop* of all members, and writes it into the log as an *advance* of the
replicated clock. `batch` builds a log entry from commands. `left` returns a lease's TimeToLive response.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.node.lease_clock import LeaseClock
from raftkv.node.store_time import StoreTime
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.state.machine import StateMachine
from raftkv.version import CLUSTER_VERSION_MIN
from tests.raft.cluster import voters
from tests.state.lease.support import HOUR_MS, NOON_MS, batch_of_term, grant, ids, left
from tests.state.machine.support import BOOTSTRAP, batch

MINUTE_MS = 60_000
WRONG = pytest.mark.parametrize("wrong_ms", [2 * HOUR_MS, -2 * HOUR_MS], ids=["ahead", "behind"])
ANY_MEMBER = pytest.mark.parametrize("wrong", [1, 2, 3], ids=["first leader", "next leader", "follower"])


def with_ttl(lease: int) -> store_pb2.Command:
    return store_pb2.Command(lease_grant=rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600, countsStops=True))


class Hosts:
    """The lease clocks of three members, which share one log and one state."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.now_ms = self.leader = self.term = 0
        self.ahead_ms = dict.fromkeys((1, 2, 3), 0)
        self.running: dict[int, tuple[Any, LeaseClock]] = {}
        self.proposed: list[store_pb2.Command] = []

    def wall_ms(self, node: int) -> int:
        return NOON_MS + self.now_ms + self.ahead_ms[node]

    def start(self, *nodes: int) -> None:
        for node in nodes:
            raft: Any = SimpleNamespace(node_id=node, membership=voters(1, 2, 3), term=self.term, leader=0)
            raft.propose = lambda many: self.proposed.extend(store_pb2.CommandBatch.FromString(many[0].data).commands)
            clock = LeaseClock(raft, tick_ms=1)
            clock.peer_clocks_ms = lambda: {one: self.wall_ms(one) for one in self.running}
            clock.applied(self.machine.clock)
            self.running[node] = raft, clock

    def elect(self, leader: int, *commands: store_pb2.Command) -> None:
        self.leader, self.term = leader, self.term + 1
        self.proposed += [store_pb2.Command(raise_version=CLUSTER_VERSION_MIN), *commands]
        self.run(0)

    def commit(self) -> None:
        commands, self.proposed = self.proposed, []
        entry = batch(self.machine.applied_index + 1, *commands, origin=0, incarnation=0, sequence=0)
        self.machine.apply([batch_of_term(entry, self.term)])
        for node, (raft, clock) in self.running.items():
            raft.term, raft.leader, raft.last_index = self.term, self.leader, entry.index
            raft.commit_index = entry.index
            raft.role = RoleName.LEADER if node == self.leader else RoleName.FOLLOWER
            clock.applied(self.machine.clock)

    def tick(self, for_ms: int) -> None:
        self.now_ms += for_ms
        self.running[self.leader][1].tick(for_ms)

    def run(self, for_ms: int) -> None:
        if for_ms:
            self.tick(for_ms)
        while self.proposed:
            self.commit()

    def stop(self, for_ms: int) -> None:
        self.running.clear()
        self.now_ms += for_ms

    def minutes_left(self, lease: int = 7) -> float:
        return left(self.machine, lease).TTL / 60


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    with closing(StateMachine.open(tmp_path, create=BOOTSTRAP)) as machine:
        hosts = Hosts(machine)
        monkeypatch.setattr("raftkv.node.lease_clock.wall_clock_ms", lambda: hosts.wall_ms(hosts.leader))
        monkeypatch.setattr("raftkv.node.lease_clock.uptime_ms", lambda: hosts.now_ms)
        hosts.start(1, 2, 3)
        yield hosts


@WRONG
@ANY_MEMBER
@pytest.mark.parametrize("restarted", [(), (2,), (1, 2, 3)], ids=str)
@pytest.mark.parametrize("since", ["always", "a jump", "the last advance"])
def test_one_wrong_clock_changes_no_ttl(hosts: Hosts, wrong: int, wrong_ms: int, restarted: tuple, since: str) -> None:
    hosts.ahead_ms[wrong] = wrong_ms if since == "always" else 0
    hosts.elect(1, with_ttl(7))
    hosts.ahead_ms[wrong] = 0 if since == "the last advance" else wrong_ms
    hosts.run(MINUTE_MS)
    hosts.ahead_ms[wrong] = wrong_ms

    hosts.now_ms += 10 * MINUTE_MS
    hosts.start(*restarted)
    hosts.elect(2)

    assert hosts.minutes_left() == 49


@WRONG
def test_a_jump_of_all_clocks_is_no_time_if_the_store_runs(hosts: Hosts, wrong_ms: int) -> None:
    hosts.elect(1, with_ttl(7))
    hosts.ahead_ms = dict.fromkeys(hosts.ahead_ms, wrong_ms)
    hosts.elect(2)

    hosts.stop(10 * MINUTE_MS)
    hosts.start(1, 2, 3)
    hosts.elect(3)

    assert hosts.minutes_left() == 50


@pytest.mark.parametrize(("wrong_ms", "minutes"), [(2 * HOUR_MS, 50), (-2 * HOUR_MS, 60)])
def test_the_shorter_stop_counts_if_only_two_members_start(hosts: Hosts, wrong_ms: int, minutes: int) -> None:
    hosts.elect(1, with_ttl(7))
    hosts.stop(10 * MINUTE_MS)
    hosts.ahead_ms[2] = wrong_ms

    hosts.start(1, 2)
    hosts.elect(2)

    assert hosts.minutes_left() == minutes


def test_a_stop_does_not_count_for_a_grant_before_the_first_advance(hosts: Hosts) -> None:
    hosts.elect(1, with_ttl(7))
    hosts.stop(2 * HOUR_MS)

    hosts.start(1, 2, 3)
    hosts.elect(1, with_ttl(8))

    assert (ids(hosts.machine), hosts.minutes_left(8)) == ([8], 60)


def test_other_leases_end_while_every_entry_grants_a_ttl(hosts: Hosts) -> None:
    hosts.elect(1, grant(1, 1))

    for lease in range(2, 30):
        hosts.proposed.append(with_ttl(lease))
        hosts.commit()
        hosts.tick(100)

    assert 1 not in ids(hosts.machine)


def test_the_time_runs_on_if_a_write_precedes_the_first_advance_after_a_stop(hosts: Hosts) -> None:
    hosts.elect(1, with_ttl(7))
    hosts.stop(10 * MINUTE_MS)
    hosts.start(1, 2, 3)
    hosts.term += 1
    hosts.commit()
    hosts.running[1][1].applied(hosts.machine.clock)
    hosts.run(0)

    hosts.run(5 * MINUTE_MS)
    hosts.proposed.append(with_ttl(8))
    hosts.run(0)
    hosts.elect(2)

    assert (hosts.minutes_left(7), hosts.minutes_left(8)) == (45, 60)


@pytest.mark.parametrize("restarted", [(), (2,)], ids=str)
def test_a_hang_counts_although_the_last_advance_is_applied_after_it(hosts: Hosts, restarted: tuple) -> None:
    hosts.elect(1, with_ttl(7))
    hosts.tick(MINUTE_MS)

    hosts.now_ms += 10 * MINUTE_MS
    hosts.start(*restarted)
    hosts.commit()
    hosts.elect(2)

    assert hosts.minutes_left() == 49


@pytest.mark.parametrize("hangs", [False, True])
def test_no_leader_makes_up_for_time_that_stood_still(hosts: Hosts, monkeypatch, hangs: bool) -> None:
    hosts.elect(1, with_ttl(7))
    hanging = {2: hosts.running.pop(2)} if hangs else {}
    with monkeypatch.context() as standing_still:
        standing_still.setattr(StoreTime, "propose", lambda _, view, *__: view.wall_ms)
        hosts.run(10 * MINUTE_MS)
        hosts.proposed.append(with_ttl(8))
        hosts.run(0)

    hosts.running |= hanging
    hosts.elect(2)

    assert hosts.minutes_left(8) == 60
