"""On a short link, new entries wait until the sent ones are acknowledged or committed.

A link is *short* if its round trip is small. A `Group` (made by `cluster`) has Raft cores without I/O, and `settle`
delivers their messages until none is left.
"""

from __future__ import annotations

from raftkv.raft import AppendRequest
from raftkv.raft.replication import SHARED_BYTES_MAX
from tests.raft.cluster import Group, cluster


def with_an_entry_in_flight(*short_links: int) -> Group:
    group = cluster(3).elect(1)
    group[1].set_short_links(frozenset(short_links))
    group.propose(1, "a").run_node(1)
    group.sent.clear()
    return group


def sizes_to(group: Group, node: int) -> list[int]:
    requests = [one for one in group.sent if type(one) is AppendRequest and one.receiver == node]
    return [len(one.entries) for one in requests if one.entries]


def test_entries_share_the_next_request_only_on_a_short_link() -> None:
    group = with_an_entry_in_flight(2)

    for payload in "bcd":
        group.propose(1, payload).run_node(1)

    assert (sizes_to(group, 2), sizes_to(group, 3)) == ([], [1, 1, 1])
    assert sizes_to(group.settle(), 2) == [3]
    assert group.nodes[2].commands() == list("abcd")


def test_an_entry_does_not_wait_while_none_is_in_flight() -> None:
    group = with_an_entry_in_flight(2, 3).settle()

    group.propose(1, "b").run_node(1)

    assert sizes_to(group, 2) == [1]


def test_a_follower_that_does_not_respond_gets_waiting_entries_at_the_commit() -> None:
    group = with_an_entry_in_flight(2, 3).cut((3, 1))

    group.propose(1, "b").settle()

    assert group.nodes[3].commands() == list("ab")


def test_a_follower_that_has_responded_gets_waiting_entries_without_a_commit() -> None:
    group = cluster(5).elect(1).cut((3, 1), (4, 1), (5, 1))
    group[1].set_short_links(frozenset({2, 3, 4, 5}))
    group.propose(1, "a").run_node(1)

    group.propose(1, "b").settle()

    assert group[1].commit_index < group[3].last_index < group[2].last_index == group[1].last_index


def test_a_large_entry_does_not_wait_for_a_response() -> None:
    group = with_an_entry_in_flight(2, 3)

    group.propose(1, "b" * SHARED_BYTES_MAX).run_node(1)

    assert sizes_to(group, 2) == [1]


def test_waiting_entries_are_sent_although_the_earlier_requests_were_lost() -> None:
    group = with_an_entry_in_flight(2, 3)
    group.network.clear()

    group.propose(1, "b").settle().tick(15)

    assert group.nodes[2].commands() == list("ab")
