"""The member table: effects of changes, invalid changes, and repeated changes without an effect.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import pytest

from raftkv.errors import FailedPrecondition, NotFound, RequestError
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import Membership
from raftkv.state.machine import MemberTable
from raftkv.state.machine.members import (
    after_change,
    check_change,
    published,
    updated,
    with_roles,
)

TABLE = MemberTable(
    tuple(rpc_pb2.Member(ID=number, name=f"n{number}", peerURLs=[f"http://n{number}:1"]) for number in (1, 2, 3)),
    frozenset({9}),
)
LEARNER = rpc_pb2.Member(ID=4, peerURLs=["http://n4:1"], isLearner=True)


def adding(member: rpc_pb2.Member) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(add=member)


def removing(node: int) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(remove=node)


def promoting(node: int) -> store_pb2.MemberChange:
    return store_pb2.MemberChange(promote=node)


def after(table: MemberTable, *changes: store_pb2.MemberChange) -> MemberTable:
    for change in changes:
        table = after_change(table, change.SerializeToString())
    return table


def test_the_member_table_is_ordered_and_records_removed_members() -> None:
    table = after(TABLE, adding(LEARNER), removing(2))

    assert [member.ID for member in table.members] == [1, 3, 4]
    assert table.removed == {2, 9}


def test_promoting_a_learner_changes_nothing_else_about_it() -> None:
    table = after(TABLE, adding(LEARNER), promoting(4))

    assert table.member(4) == rpc_pb2.Member(ID=4, peerURLs=["http://n4:1"])


def test_replaying_old_membership_changes_leaves_the_member_table_unchanged() -> None:
    """A joining node starts with the current table and then receives the log from its beginning."""
    changes = [adding(LEARNER), removing(1), promoting(4), removing(2)]
    now = after(TABLE, *changes)

    assert after(now, *changes) == now


def test_a_member_table_is_equal_after_encoding_and_decoding() -> None:
    table = after(TABLE, adding(LEARNER))
    assert MemberTable.decode(table.encode()) == table
    with pytest.raises(ValueError, match="not a member table"):
        MemberTable.decode(b"\xff")


@pytest.mark.parametrize("data", [b"\xff", b"", b"\x7a\x00"], ids=["no message", "no change", "a later kind"])
def test_an_unknown_membership_change_stops_the_node(data: bytes) -> None:
    with pytest.raises(ValueError, match="membership change"):
        after_change(TABLE, data)


@pytest.mark.parametrize(
    ("change", "error", "text"),
    [
        (adding(rpc_pb2.Member(ID=3, peerURLs=["http://new:1"])), FailedPrecondition, "member ID already exist"),
        (adding(rpc_pb2.Member(ID=9, peerURLs=["http://new:1"])), FailedPrecondition, "member ID already exist"),
        (adding(rpc_pb2.Member(ID=5, peerURLs=["http://n1:1"])), FailedPrecondition, "Peer URLs already exists"),
        (removing(5), NotFound, "member not found"),
        (removing(9), NotFound, "member not found"),
        (promoting(5), NotFound, "member not found"),
        (promoting(1), FailedPrecondition, "can only promote a learner member"),
    ],
)
def test_invalid_membership_changes_are_refused_with_etcds_texts(
    change: store_pb2.MemberChange, error: type[RequestError], text: str
) -> None:
    with pytest.raises(error, match=f"etcdserver: {text}$"):
        check_change(TABLE, change)


def learner(node: int) -> rpc_pb2.Member:
    return rpc_pb2.Member(ID=node, peerURLs=[f"http://n{node}:1"], isLearner=True)


def test_the_number_of_learners_is_limited() -> None:
    nodes = range(10, 18)
    table = after(TABLE, *(adding(learner(node)) for node in nodes[:-1]))
    check_change(table, adding(learner(nodes[-1])))

    table = after(table, adding(learner(nodes[-1])))
    with pytest.raises(FailedPrecondition, match="too many learner members in cluster"):
        check_change(table, adding(learner(5)))
    check_change(table, adding(rpc_pb2.Member(ID=5, peerURLs=["http://n5:1"])))


def test_roles_in_the_member_table_follow_the_membership() -> None:
    table = after(TABLE, adding(learner(4)))

    joint = Membership(voters=frozenset({1, 2, 4}), outgoing_voters=frozenset({1, 2, 3}), learners_next=frozenset({3}))
    assert not any(member.isLearner for member in with_roles(table, joint).members)

    after_it = with_roles(table, Membership(voters=frozenset({1, 2, 4}), learners=frozenset({3})))
    assert [member.ID for member in after_it.members if member.isLearner] == [3]


def test_the_name_and_the_urls_of_a_member_can_be_changed_separately() -> None:
    table = published(TABLE, rpc_pb2.Member(ID=2, name="two", clientURLs=["http://two:2"]))
    assert isinstance(table, MemberTable)
    table = updated(table, rpc_pb2.MemberUpdateRequest(ID=2, peerURLs=["http://elsewhere:1"]))
    assert isinstance(table, MemberTable)

    assert table.member(2) == rpc_pb2.Member(
        ID=2, name="two", clientURLs=["http://two:2"], peerURLs=["http://elsewhere:1"]
    )


def test_peer_urls_of_another_member_are_refused() -> None:
    taken = updated(TABLE, rpc_pb2.MemberUpdateRequest(ID=2, peerURLs=["http://n1:1"]))
    unknown = updated(TABLE, rpc_pb2.MemberUpdateRequest(ID=7, peerURLs=["http://n7:1"]))
    own = updated(TABLE, rpc_pb2.MemberUpdateRequest(ID=2, peerURLs=["http://n2:1", "http://n2:2"]))

    assert isinstance(taken, FailedPrecondition)
    assert isinstance(unknown, NotFound)
    assert isinstance(own, MemberTable)


def test_the_member_table_names_the_tie_breaker_until_it_is_removed() -> None:
    record = store_pb2.TieBreaker(address="file:///shared/tie", id=7)
    table = after(TABLE, store_pb2.MemberChange(tie_breaker=record), removing(2))

    assert MemberTable.decode(table.encode()).tie_breaker == record
    removed = after(table, store_pb2.MemberChange(tie_breaker=store_pb2.TieBreaker())).tie_breaker
    assert removed == store_pb2.TieBreaker()  # Not None: it was set once, so a flag does not set it again.
