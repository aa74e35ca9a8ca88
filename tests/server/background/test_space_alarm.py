"""The leader clears the NOSPACE alarm of a member that cannot clear it any more."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.node.health.health import Severity
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.pb import rpc_pb2
from raftkv.pb.settings_pb2 import ClusterSettings
from raftkv.server.background.space import DEACTIVATE, SpaceAlarm
from raftkv.state.machine.alarms import Alarm
from tests.raft.cluster import Group, cluster, voters

OF_N3 = Alarm(rpc_pb2.NOSPACE, 3, by_itself=True)
AFTER_10_S = ClusterSettings(voters=3, replace_after_ms=10_000)


def cleared(group: Group, *, after_s: float, settings: ClusterSettings = AFTER_10_S, alarm: Alarm = OF_N3) -> list[int]:
    """The members whose alarms n1 clears, after the group has been in its present state for some time."""
    raft = group.tick(100)[1]
    watch = VoterWatch(raft, settings=lambda: settings, connected=lambda: group.up, zones=dict, now_s=0, step_s=after_s)
    watch.look(after_s)
    node: Any = SimpleNamespace(raft=raft, members=[rpc_pb2.Member(ID=one) for one in group.nodes], name_of=str)
    space = SpaceAlarm(node, quota_bytes=100, in_use=lambda: 0, alarms=lambda: (alarm,), watch=watch)
    return [request.memberID for request in space.changes() if request.action == DEACTIVATE]


@pytest.mark.parametrize(
    ("settings", "limit_s"),
    [
        (AFTER_10_S, 10),
        (ClusterSettings(replace_after_ms=10_000), 10),
        (ClusterSettings(), 300),
        (ClusterSettings(voters=3, replace_after_ms=0), 300),
        (ClusterSettings(voters=3, replace_after_ms=86_400_000), 300),
    ],
    ids=["spares", "no number of voters", "no settings", "no replacement", "late replacement"],
)
def test_the_nospace_alarm_of_a_dead_voter_ends_after_a_while(settings: ClusterSettings, limit_s: float) -> None:
    group = cluster(3).elect(1).crash(3)

    assert cleared(group, after_s=limit_s - 1, settings=settings) == []
    assert cleared(group, after_s=limit_s, settings=settings) == [3]


def test_the_nospace_alarm_of_a_dead_learner_ends() -> None:
    assert cleared(cluster(3, membership=voters(1, 2, learners=[3])).elect(1).crash(3), after_s=10) == [3]


@pytest.mark.parametrize(("severity", "expected"), [(Severity.WELL, []), (Severity.FULL, []), (Severity.STUCK, [3])])
def test_the_nospace_alarm_of_a_running_member_ends_only_if_it_is_stuck(severity: int, expected: list[int]) -> None:
    group = cluster(3).elect(1)

    group[3].set_severity(severity)

    assert cleared(group, after_s=10) == expected


@pytest.mark.parametrize(
    "alarm", [Alarm(rpc_pb2.CORRUPT, 3, by_itself=True), Alarm(rpc_pb2.NOSPACE, 3)], ids=["CORRUPT", "of a client"]
)
def test_other_alarms_of_a_dead_member_stay(alarm: Alarm) -> None:
    assert cleared(cluster(3).elect(1).crash(3), after_s=1000, alarm=alarm) == []
