"""A follower objects to a leader with a slow link only if its other links are much better.

If a quorum *objects*, it ignores the leader and elects another one. Before that, a follower measures its other links
with pings, in a *trial*.
"""

import heapq
import itertools

import pytest

from raftkv.node.health.leader_link import GRACE_S, TRIAL_SHARE, LeaderLink
from tests.node.support import new_raft

TICK_S = 0.01


class Links:
    """The transport of node 1 of three, in simulated time. Rates are in bytes per second."""

    def __init__(self, *, leader_s, traffic=50e3, other_s=0.0, other_rate=100e6, strain=0.0, tcp_s=0.0, timeout_s=0.3):
        self._tcp_s = tcp_s
        self._leader_s, self._traffic, self._strain = leader_s, traffic, strain
        self._other_s, self._other_rate = other_s, other_rate
        self._pongs, self._numbers = [], itertools.count()
        self.now_s = self.trials_s = 0.0
        self.hiccups_s = []
        self.link = LeaderLink(new_raft(voters=(1, 2, 3)), self, timeout_s=timeout_s, clock=lambda: self.now_s)

    def ping(self, node, size_bytes, done):
        took_s = self._round_trips_s[node] + size_bytes / self._other_rate
        took_s += self.hiccups_s.pop(0) if self.hiccups_s else 0.0
        self.trials_s += size_bytes / self._other_rate
        heapq.heappush(self._pongs, (self.now_s + took_s, next(self._numbers), lambda: done(took_s)))
        return True

    def tcp_round_trip_s(self, _node):
        return self._tcp_s

    def exchanged_bytes(self, _node):
        return int(self._traffic * self.now_s)

    def objects_within(self, seconds, *, leader=2, is_lost=False):
        self._round_trips_s = dict.fromkeys((2, 3), self._other_s) | {leader: self._leader_s}
        self.link.follow(leader)
        end_s = self.now_s + seconds
        while self.now_s < end_s and not self.link.objects:
            self.now_s += TICK_S
            while self._pongs and self._pongs[0][0] <= self.now_s:
                heapq.heappop(self._pongs)[2]()
            self.link.tick(TICK_S, self._round_trips_s, is_used=not is_lost, strain=self._strain, is_lost=is_lost)
        return self.link.objects


@pytest.mark.parametrize(
    "links",
    [{"leader_s": 0.2}, {"leader_s": 30}, {"leader_s": 0.6, "other_s": 0.05}, {"leader_s": 1, "traffic": 1e6}],
    ids=str,
)
def test_a_follower_with_better_links_objects_within_a_second(links):
    assert Links(**links).objects_within(1)


@pytest.mark.parametrize(("leader_s", "other_s"), [(0.06, 0.0), (0.1, 0.02), (0.14, 0.04)])
def test_a_follower_objects_to_a_distant_leader_whose_messages_are_not_late(leader_s, other_s):
    assert Links(leader_s=leader_s, tcp_s=leader_s, other_s=other_s).objects_within(1)


@pytest.mark.long
@pytest.mark.parametrize(
    "links",
    [
        pytest.param({"leader_s": 0.04, "tcp_s": 0.08}, id="the leader is near enough"),
        pytest.param({"leader_s": 0.1, "tcp_s": 0.1, "timeout_s": 1}, id="the election timeout allows the distance"),
        pytest.param({"leader_s": 0.1, "tcp_s": 0.04}, id="the process delays the pings"),
        pytest.param({"leader_s": 0.08, "tcp_s": 0.08, "other_s": 0.03}, id="three regions"),
        pytest.param({"leader_s": 0.14, "tcp_s": 0.06, "other_s": 0.03}, id="three regions and a busy leader"),
        pytest.param({"leader_s": 0.1, "tcp_s": 0.1, "other_rate": 100e3}, id="the near link is narrow"),
        pytest.param({"leader_s": 0.6, "other_s": 0.4}, id="all are far"),
        pytest.param({"leader_s": 1, "other_rate": 100e3}, id="all are narrow"),
        pytest.param({"leader_s": 1, "traffic": 2e6, "other_rate": 4e6}, id="the load would fill any link"),
        pytest.param({"leader_s": 0.3, "strain": 0.6}, id="the leader is busy"),
    ],
)
def test_a_follower_does_not_object_if_no_other_leader_would_be_better(links):
    network = Links(**links)

    assert not network.objects_within(60)
    assert network.trials_s < 1.1 * TRIAL_SHARE * 60


def test_one_late_ping_causes_no_objection_if_all_members_are_far():
    network = Links(leader_s=0.4, other_s=0.4)
    network.hiccups_s = [0.0] * 5 + [2.0]

    assert not network.objects_within(20)


def test_a_follower_that_is_far_from_all_objects_to_a_leader_that_stays_much_worse():
    assert Links(leader_s=2.4, other_s=0.4).objects_within(8)


def test_leaders_stay_longer_and_longer_if_replacing_them_does_not_help():
    network, times_s = Links(leader_s=0.6), []

    for leader in (2, 3, 2, 3):
        assert network.objects_within(5 * GRACE_S, leader=leader)
        network.link.replaced()
        times_s.append(network.now_s)

    assert [round((later - earlier) / GRACE_S) for earlier, later in itertools.pairwise(times_s)] == [1, 2, 4]


def test_a_voter_that_has_lost_its_leader_objects_without_requests():
    assert Links(leader_s=30).objects_within(1, is_lost=True)
