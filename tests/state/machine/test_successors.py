"""Successors of members that have lost their data: the node finds its new ID without any data.

A *successor* is a learner with a new ID that replaces such a member at the same addresses. A *promised vote* marks a
learner that the leader promotes when it has caught up.
"""

from __future__ import annotations

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.machine import MemberTable
from raftkv.state.machine.members import after_change, check_change
from raftkv.state.machine.promised_votes import with_promised_vote
from raftkv.state.machine.successors import current_member, has_lost_vote, rebuilding

VOTER = rpc_pb2.Member(ID=1, name="n1", peerURLs=["http://n1:1"], clientURLs=["http://n1:2"])
LEARNER = rpc_pb2.Member(ID=2, name="n2", peerURLs=["http://n2:1"], isLearner=True)
TABLE = MemberTable((VOTER, LEARNER))


def rebuilt(table: MemberTable, member: rpc_pb2.Member) -> MemberTable:
    change = rebuilding(member)
    check_change(table, change)
    return after_change(table, change.SerializeToString())


def test_a_member_that_lost_its_data_is_replaced_by_an_empty_learner_at_its_addresses() -> None:
    table = rebuilt(TABLE, VOTER)

    new = current_member(table, 1)
    assert new is not None
    assert new == rpc_pb2.Member(ID=new.ID, peerURLs=["http://n1:1"], isLearner=True)
    assert new.ID not in (1, 2)
    assert table.removed == {1}


def test_a_member_that_lost_its_data_twice_is_found_by_its_first_id() -> None:
    once = rebuilt(TABLE, VOTER)
    second = current_member(once, 1)
    assert second is not None

    twice = rebuilt(once, second)

    third = current_member(twice, 1)
    assert third is not None
    assert third == current_member(twice, second.ID)
    assert third.ID != second.ID


def test_a_member_that_an_operator_removed_has_no_successor() -> None:
    assert current_member(TABLE.without(1), 1) is None


@pytest.mark.parametrize(("member", "votes"), [(VOTER, True), (LEARNER, False)])
def test_only_the_successor_of_a_voter_votes_again(member: rpc_pb2.Member, votes: bool) -> None:
    table = rebuilt(TABLE, member)

    new = current_member(table, member.ID)

    assert new is not None
    assert has_lost_vote(table, new.ID) is votes


@pytest.mark.parametrize(("member", "votes"), [(VOTER, True), (LEARNER, False)])
def test_a_member_that_loses_its_data_again_before_it_votes_keeps_its_right_to_vote(
    member: rpc_pb2.Member, votes: bool
) -> None:
    once = rebuilt(TABLE, member)
    second = current_member(once, member.ID)
    assert second is not None

    twice = rebuilt(once, second)

    third = current_member(twice, member.ID)
    assert third is not None
    assert has_lost_vote(twice, third.ID) is votes


def test_the_successor_of_a_learner_with_a_promised_vote_gets_this_vote() -> None:
    learner = rpc_pb2.Member(ID=with_promised_vote(1 << 60), peerURLs=["http://n9:2380"], isLearner=True)
    change = rebuilding(learner)

    table = after_change(TABLE.with_member(learner), change.SerializeToString())

    assert has_lost_vote(table, change.rebuild.new.ID)
