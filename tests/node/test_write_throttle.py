"""Writes are slowed down for the backlog of any member, but not for long for a broken one.

A member's *backlog* is the committed entries that it has yet to apply. `raftkv.node.write_throttle` defines *left
behind*. docs/glossary.md explains *spare*.
"""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from raftkv.node import write_throttle
from raftkv.node.write_throttle import SnapshotWaits, WriteThrottle
from raftkv.raft.progress import ProgressState
from raftkv.transport.events import PeerCondition, PeerConnected, PeerLoad, PeerLost, SnapshotSlow
from tests.node.support import new_raft, peer_table_after

SPEED = 10e6
TICK_S = 0.01


class Model:
    """Node 1, whose clients offer a number of bytes per second, and whose apply thread has the speed `SPEED`."""

    def __init__(self, *, waiting_bytes: float = 0) -> None:
        self.throttle = WriteThrottle(1, 0.0)
        self.peers = peer_table_after()
        self.now_s = self.queued_bytes = 0.0
        self.waiting_bytes = waiting_bytes

    def run(
        self, seconds: float, *, offered: float, others: float = 0, peer_s: float = 0, speed: float = SPEED
    ) -> float:
        """Return the proposed bytes per second. `others` is the rate of writes at other members."""
        throttle, total = self.throttle, 0.0
        for _ in range(round(seconds / TICK_S)):
            self.now_s += TICK_S
            if applied := int(min(self.waiting_bytes, speed * TICK_S)):
                throttle.applied(applied, applied / speed)
            self.waiting_bytes -= applied
            if peer_s:
                self.peers.handle(PeerLoad(2, peer_s, 0.0), self.now_s)
            throttle.help(self.peers.backlogs_s(self.now_s - write_throttle.SILENT_S))
            throttle.update(
                self.now_s, waiting_bytes=int(self.waiting_bytes), members=3, has_queued=self.queued_bytes > 1
            )
            self.queued_bytes = min(self.queued_bytes + offered * TICK_S, SPEED)
            proposed = math.ceil(min(self.queued_bytes, max(0, throttle.allowance_bytes)))
            throttle.proposed(proposed)
            self.queued_bytes -= proposed
            self.waiting_bytes += proposed + others * TICK_S
            total += proposed
        return total / seconds


def test_writes_below_the_speed_are_not_limited() -> None:
    model = Model()

    assert model.run(5, offered=0.9 * SPEED) == pytest.approx(0.9 * SPEED)
    assert model.throttle.allowance_bytes == math.inf
    assert not model.throttle.slowed_s


def test_a_flood_gets_the_full_speed_with_a_short_backlog() -> None:
    model = Model()

    assert model.run(10, offered=3 * SPEED) == pytest.approx(SPEED, rel=0.02)
    assert model.throttle.backlog_s < 2 * write_throttle.OWN_TARGET_S
    assert model.throttle.slowed_shares == {1: pytest.approx(1, abs=0.05)}


def test_the_limit_ends_after_the_flood() -> None:
    model = Model()
    model.run(5, offered=3 * SPEED)

    model.run(2, offered=0.1 * SPEED)

    assert (model.throttle.allowance_bytes, model.throttle.slowed_by) == (math.inf, 0)


def test_a_stall_of_the_apply_thread_stops_writes_only_while_it_lasts() -> None:
    model = Model()
    model.run(2, offered=3 * SPEED)

    assert model.run(10, offered=3 * SPEED, speed=0) < 0.03 * SPEED
    assert model.run(2, offered=3 * SPEED) > 0.85 * SPEED


def test_a_member_that_is_far_behind_slows_the_others_down_to_a_floor() -> None:
    model = Model()
    model.run(1, offered=SPEED)

    assert model.run(10, offered=SPEED, peer_s=60) == pytest.approx(write_throttle.HELP_SHARE * SPEED, rel=0.05)
    assert model.throttle.slowed_by == 2


def test_the_slowest_member_still_serves_its_own_clients() -> None:
    model = Model(waiting_bytes=write_throttle.PEER_TARGET_S * SPEED)

    assert model.run(2, offered=SPEED, others=0.9 * SPEED) > 0.09 * SPEED


def test_a_follower_gets_help_for_its_snapshots_once_per_connection() -> None:
    follower = SimpleNamespace(state=ProgressState.SNAPSHOT, recent_active=True, is_learner=False, severity=0)
    waits = SnapshotWaits(
        SimpleNamespace(status=lambda: SimpleNamespace(followers={2: follower})), peers := peer_table_after()
    )
    waits.began(2, 0.0)
    assert (waits.waiting(1.0), waits.waiting(write_throttle.SNAPSHOT_HELP_S + 1)) == (2, 0)

    waits.began(2, 100.0)
    assert waits.waiting(101.0) == 0

    peers.handle(PeerLost(2), 150.0)
    waits.began(2, 200.0)
    assert waits.waiting(201.0) == 2
    follower.state = ProgressState.REPLICATE
    assert waits.waiting(202.0) == 0


def test_the_report_of_a_silent_member_expires() -> None:
    model = Model()
    model.run(2, offered=3 * SPEED, peer_s=60)
    model.run(write_throttle.SILENT_S + 0.1, offered=3 * SPEED)

    assert model.run(1, offered=3 * SPEED) > 0.9 * SPEED


def test_a_member_that_catches_up_reports_its_backlog_and_accepts_entries() -> None:
    model = Model(waiting_bytes=50 * SPEED)

    model.run(60, offered=0, others=0.5 * SPEED)

    assert model.throttle.reported_backlog_s == pytest.approx(20, rel=0.01)
    assert model.throttle.is_catching_up
    assert not model.throttle.is_full


def test_a_member_whose_backlog_does_not_shrink_is_left_behind_until_it_has_caught_up() -> None:
    model = Model()

    model.run(2 * write_throttle.PROGRESS_CHECK_S + 2, offered=0, others=2 * SPEED)
    assert (model.throttle.reported_backlog_s, model.throttle.is_full) == (0, True)

    model.run(2 * write_throttle.PROGRESS_CHECK_S + 3, offered=0)
    assert not model.throttle.is_left_behind


@pytest.mark.parametrize(("received", "is_left_behind"), [(100, False), (-100, True)])
def test_a_member_that_has_missed_more_than_it_can_hold_gets_help_while_it_comes_closer(
    received: int, is_left_behind: bool
) -> None:
    model = Model(waiting_bytes=write_throttle.WAITING_BYTES_MAX + SPEED)

    for second in range(3 * int(write_throttle.PROGRESS_CHECK_S)):
        model.throttle.ignored(10_000 - received * second)
        model.run(1, offered=0, others=SPEED)

    assert model.throttle.is_full
    assert model.throttle.is_left_behind == is_left_behind


def test_a_member_that_applies_nothing_reports_no_backlog() -> None:
    model = Model(waiting_bytes=10 * SPEED)
    model.run(1, offered=0)

    model.run(write_throttle.SILENT_S + 0.1, offered=0, speed=0)

    assert model.throttle.reported_backlog_s == 0
    assert not model.throttle.is_catching_up


@pytest.mark.parametrize(
    ("speeds", "expected"),
    [
        pytest.param({2: 0, 3: SPEED / 3, 4: SPEED / 3}, {3, 4}, id="a slow voter and a slow spare"),
        pytest.param({2: 0, 3: 0.8 * SPEED}, set(), id="a returning member"),
        pytest.param({2: SPEED / 3, 3: SPEED / 3}, set(), id="a slow majority"),
        pytest.param({3: SPEED / 3}, set(), id="the quorum needs it"),
    ],
)
def test_only_a_slow_minority_gets_no_help(speeds: dict[int, float], expected: set[int]) -> None:
    reports = [PeerCondition(node, 1, 0, speed=speed) for node, speed in speeds.items()]
    peers = peer_table_after(*map(PeerConnected, speeds), *reports)

    assert write_throttle.stragglers(new_raft(voters=(1, 2, 3)), peers, 0.0, SPEED) == expected


def test_a_member_gets_no_help_while_it_keeps_restarting() -> None:
    peers, found = peer_table_after(PeerConnected(2)), []

    for now_s in (0, 3, 6, 9, 100):
        peers.handle(PeerLost(3), now_s)
        peers.handle(PeerConnected(3), now_s)
        found.append(3 in write_throttle.stragglers(new_raft(voters=(1, 2, 3)), peers, now_s, SPEED))

    assert found == [False, False, True, True, False]


@pytest.mark.parametrize(("is_learner", "severity"), [(True, 0), (False, 2)], ids=["a spare", "a slow disk"])
def test_writes_wait_only_for_the_snapshot_of_a_healthy_voter(is_learner: bool, severity: int) -> None:
    follower = SimpleNamespace(
        state=ProgressState.SNAPSHOT, recent_active=True, is_learner=is_learner, severity=severity
    )
    waits = SnapshotWaits(SimpleNamespace(status=lambda: SimpleNamespace(followers={2: follower})), peer_table_after())

    waits.began(2, 0.0)

    assert waits.waiting(1.0) == 0


@pytest.mark.parametrize(("commit_index", "helped"), [(5, 2), (50, 0)], ids=["was down", "was connected"])
def test_writes_wait_only_for_the_snapshot_of_a_returning_voter(commit_index: int, helped: int) -> None:
    follower = SimpleNamespace(state=ProgressState.SNAPSHOT, recent_active=True, is_learner=False, severity=0)
    waits = SnapshotWaits(
        SimpleNamespace(first_index=10, status=lambda: SimpleNamespace(followers={2: follower})), peer_table_after()
    )

    waits.reached(2, commit_index)
    waits.began(2, 0.0)

    assert waits.waiting(1.0) == helped


def test_writes_do_not_wait_for_a_snapshot_on_a_narrow_link() -> None:
    follower = SimpleNamespace(state=ProgressState.SNAPSHOT, recent_active=True, is_learner=False, severity=0)
    waits = SnapshotWaits(
        SimpleNamespace(status=lambda: SimpleNamespace(followers={2: follower})),
        peer_table_after(SnapshotSlow(2), now_s=1.0),
    )

    waits.began(2, 0.0)

    assert (waits.waiting(1.1), waits.waiting(2.0)) == (0, 2)
