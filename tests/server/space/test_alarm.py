"""New data is refused when a quorum of the voters is too small for it, and not because of a minority.

A member's profile has its limits and flags, which it sends to its peers.
"""

from __future__ import annotations

from math import inf
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft import RoleName
from raftkv.server.profiles import Profiles
from raftkv.server.space.alarm import ACTIVATE, DEACTIVATE, SpaceAlarm
from raftkv.server.space.capacity import Capacity
from raftkv.server.space.plan import Facts, next_action
from raftkv.state.machine.alarms import Alarm
from tests.server.profiles import MIB, profiles_of, sized

LARGE = sized()
OF_N3 = Alarm(rpc_pb2.NOSPACE, 3, by_itself=True)


class First:
    """The first member, whose database has 500 MiB, of which 200 are the index."""

    def __init__(self, profiles: Profiles, *alarms: Alarm, leader: int = 1) -> None:
        role = RoleName.LEADER if leader == 1 else RoleName.FOLLOWER
        raft = SimpleNamespace(node_id=1, term=1, leader=leader, role=role)
        members = [rpc_pb2.Member(ID=one) for one in (1, 2, 3)]
        node: Any = SimpleNamespace(raft=raft, members=members, name_of=str)
        machine: Any = SimpleNamespace(
            bytes_in_use=500 * MIB,
            bytes_at_commit=500 * MIB,
            index_bytes=200 * MIB,
            applied_term=1,
            records=SimpleNamespace(alarms=alarms),
            upkeep=SimpleNamespace(space_measured=lambda has_spare, effort: None),
        )
        self.capacity = Capacity(node, machine, profiles)
        self.capacity.update()
        self.alarm = SpaceAlarm(node, machine, self.capacity, profiles)

    def changes(self) -> list[tuple[int, int]]:
        facts = Facts(committed_share=self.capacity.share, leads=self.alarm.leads, has_alarm=self.alarm.is_raised)
        return [(one.action, one.memberID) for one in self.alarm.changes(next_action(facts))]


@pytest.mark.parametrize("small", [sized(400), sized(memory=512)], ids=["quota", "memory"])
@pytest.mark.parametrize(
    ("sizes", "spares", "is_full"),
    [
        ("sLL", 0, False),
        ("LsL", 0, False),
        ("Lsss", 3, False),
        ("ssLLL", 0, False),
        ("Lss", 0, True),
        ("Ls", 0, True),
        ("sLL", 2, True),
    ],
)
def test_new_data_is_refused_only_if_no_quorum_can_hold_it(small: Any, sizes: str, spares: int, is_full: bool) -> None:
    leader = First(profiles_of(*(small if one == "s" else LARGE for one in sizes), spares=spares))

    assert (leader.capacity.is_full(), leader.changes()) == (is_full, [(ACTIVATE, 1)] if is_full else [])


def test_a_voter_that_was_never_connected_is_not_assumed_to_have_enough_memory() -> None:
    assert First(profiles_of(LARGE, sized(memory=512), None)).capacity.is_full()
    assert not First(profiles_of(LARGE, sized(400), None)).capacity.is_full()


def test_a_follower_whose_database_is_too_large_refuses_nothing() -> None:
    follower = First(profiles_of(*[sized(400)] * 3), leader=2)

    assert (follower.capacity.is_full(), follower.changes()) == (False, [])


@pytest.mark.parametrize(("quota", "expected"), [(400, []), (520, []), (600, [(DEACTIVATE, 3)])])
def test_the_alarm_of_a_former_leader_ends_well_below_the_quota(quota: int, expected: list) -> None:
    assert First(profiles_of(*[sized(quota)] * 3), OF_N3).changes() == expected


def test_only_the_leader_clears_the_alarm_of_a_member_without_a_profile() -> None:
    profiles = profiles_of(LARGE, LARGE, None)

    assert [First(profiles, OF_N3, leader=leader).changes() for leader in (1, 2)] == [[(DEACTIVATE, 3)], []]


@pytest.mark.parametrize(
    "alarm", [Alarm(rpc_pb2.CORRUPT, 3, by_itself=True), Alarm(rpc_pb2.NOSPACE, 3)], ids=["CORRUPT", "of a client"]
)
def test_other_alarms_of_a_dead_member_stay(alarm: Alarm) -> None:
    assert First(profiles_of(LARGE, LARGE, LARGE), alarm).changes() == []


@pytest.mark.parametrize(("own", "text"), [(sized(memory=768), "200 of the 256 MiB"), (sized(400), "is ignored")])
def test_a_small_member_warns_once(caplog: pytest.LogCaptureFixture, own: Any, text: str) -> None:
    follower = First(profiles_of(own, LARGE, LARGE), leader=2)

    follower.alarm.warn()
    follower.alarm.warn()

    assert [text in line for line in caplog.messages] == [True]


def test_the_full_disk_of_the_leader_does_not_limit_the_history() -> None:
    assert First(profiles_of(sized(room=500), sized(room=9000), sized(room=8000))).capacity.room_bytes == 8000 * MIB


@pytest.mark.parametrize(
    ("quota", "memory", "room", "expected"),
    [
        (2000, 2000, 2000, True),
        (1000, 2000, 2000, False),
        (2000, 1000, 2000, False),
        (2000, 2000, 1000, False),
        (2000, 2000, inf, False),
    ],
    ids=["room", "half of the quota", "half of the memory", "half of the disk", "unknown disk"],
)
def test_a_database_has_spare_space_if_it_could_double(quota: int, memory: int, room: float, expected: bool) -> None:
    assert First(profiles_of(sized(quota, memory=memory, room=room))).capacity.has_spare_space is expected


@pytest.mark.parametrize(
    ("profile", "usable", "gain"), [(sized(600), 600, 30), (sized(room=700), 700, 30), (sized(memory=768), 640, 50)]
)
def test_the_smallest_limit_decides_how_much_is_usable_and_what_frees_it(profile, usable, gain):
    capacity = First(profiles_of(profile)).capacity

    assert (capacity.usable_bytes(), capacity.gain_bytes(30 * MIB, 20 * MIB)) == (usable * MIB, gain * MIB)
