"""Campaigns: pre-votes, votes, leases, and who may campaign at all.

Here, a *lease* is the time after a leader's message in which a follower refuses votes. A `Group` (made by `cluster`)
has Raft cores without I/O, and `settle` delivers their messages until none is left. `3@2` is the entry with index 3
and term 2.
"""

from __future__ import annotations

import random

import pytest

from raftkv.raft import (
    AppendResponse,
    Entry,
    EntryKind,
    HardState,
    HeartbeatRequest,
    PreVoteRequest,
    PreVoteResponse,
    RoleName,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from tests.raft.cluster import change, cluster, voters


def pre_vote(term: int, *, sender: int = 3, last: tuple[int, int] = (0, 0)) -> PreVoteRequest:
    return PreVoteRequest(sender=sender, receiver=1, term=term, last_index=last[0], last_term=last[1])


def test_stale_votes_are_not_counted() -> None:
    """Bug 17 of the known-bugs list: stale votes counted."""
    group = cluster(5)
    group[1].campaign()
    for request in group.take(PreVoteRequest):
        group.deliver(request)
    for node in (2, 3):
        group.run_node(node)
    for message in group.network:
        group.deliver(message)
    assert (group[1].role, group[1].term) == (RoleName.CANDIDATE, 1)
    group.run_node(1)

    for _ in range(3):
        group[1].step(VoteResponse(sender=2, receiver=1, term=0, granted=True))
        group[1].step(VoteResponse(sender=3, receiver=1, term=0, granted=True))
        group[1].step(VoteResponse(sender=4, receiver=1, term=1, granted=True))  # One vote, thrice delivered.
    assert group[1].role is RoleName.CANDIDATE

    group[1].step(VoteResponse(sender=2, receiver=1, term=1, granted=True))
    assert group[1].role is RoleName.LEADER


def test_a_pre_vote_changes_neither_term_nor_vote() -> None:
    group = cluster(3, term=4)
    group[1].step(pre_vote(9))
    ready = group[1].ready()

    assert ready.messages == (PreVoteResponse(sender=1, receiver=3, term=9, granted=True),)
    assert ready.save is None
    assert (group[1].term, group[1].vote) == (4, 0)


def test_a_pre_vote_for_the_current_term_is_refused() -> None:
    """Bug 21 of the known-bugs list: PreVote deadlock; whoever is behind in terms must learn it."""
    group = cluster(3, term=4)
    group[1].step(pre_vote(3))

    assert group[1].ready().messages == (PreVoteResponse(sender=1, receiver=3, term=4, granted=False),)


def test_nodes_in_different_terms_elect_a_leader() -> None:
    """Bug 21 of the known-bugs list: a node with the higher term but the shorter log must not block the other."""
    group = cluster(3, logs={1: "1@1", 2: "1@1"}, election_timeout_ticks=10, heartbeat_interval_ticks=2)
    group.nodes[3].disk.hard_state = HardState(7, 3, 0)
    group.crash(3).restart(3).crash(2)

    group.tick(100)

    assert group.leader.node_id == 1
    assert group.leader.term > 7


def test_a_node_that_returns_with_a_higher_term_rejoins() -> None:
    """Bug 22 of the known-bugs list: stuck candidate with a higher term never rejoins."""
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(1)
    group.crash(3)
    group.nodes[3].disk.hard_state = HardState(9, 3, 0)
    group.restart(3)

    group.tick(60)
    group.propose(group.leader.node_id, "a").settle()

    assert group.leader.term > 9
    assert group.nodes[3].commands() == ["a"]


def test_only_a_leaders_message_or_a_granted_vote_resets_the_election_timer() -> None:
    """Bug 16 of the known-bugs list: election timer reset by any RPC."""
    group = cluster(3, logs={1: "1@1"}, election_timeout_ticks=10, heartbeat_interval_ticks=2)
    ticks = 0
    while True:
        group[1].tick()
        ticks += 1
        if group[1].role is not RoleName.FOLLOWER:
            break
        group[1].step(pre_vote(group[1].term + 1))
        group[1].step(VoteRequest(sender=2, receiver=1, term=group[1].term + 1, last_index=0, last_term=0))
        group[1].step(AppendResponse(sender=2, receiver=1, term=group[1].term, prev_index=0, accepted=True))

    assert 10 <= ticks < 20


def test_a_voter_with_a_live_leader_ignores_candidates() -> None:
    """Bug 24 of the known-bugs list: removed or rejoining server disrupts (dissertation §4.2.3)."""
    group = cluster(3).elect(2)
    group[1].step(VoteRequest(sender=3, receiver=1, term=9, last_index=9, last_term=9))
    group[1].step(pre_vote(9, last=(9, 9)))
    ready = group[1].ready()

    assert group[1].term == 1
    assert not ready.messages_after_save
    assert ready.messages == (PreVoteResponse(sender=1, receiver=3, term=1, granted=False, has_leader=True),)


def test_a_voter_grants_votes_after_an_election_timeout_without_its_leader() -> None:
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(2)
    for _ in range(9):
        group[1].tick()
    group[1].step(pre_vote(9, last=(9, 9)))
    group[1].tick()
    group[1].step(pre_vote(9, last=(9, 9)))

    answers = [m.granted for m in group[1].ready().messages if isinstance(m, PreVoteResponse) and m.receiver == 3]
    assert answers == [False, True]


def test_a_message_from_the_leader_renews_its_lease() -> None:
    group = cluster(3).elect(2)
    group[1].leader_gone()
    group[1].step(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
    group[1].step(pre_vote(9, last=(9, 9)))

    (answer,) = (m for m in group[1].ready().messages if isinstance(m, PreVoteResponse))
    assert not answer.granted


def test_a_learner_never_campaigns_but_votes() -> None:
    """Bug 25 of the known-bugs list: learner campaigns (but a learner *must* vote when asked)."""
    group = cluster(3, membership=voters(2, 3, learners=[1]), election_timeout_ticks=10, heartbeat_interval_ticks=2)
    for _ in range(100):
        group[1].tick()
    group[1].campaign()
    group[1].step(TimeoutNow(sender=2, receiver=1, term=0))
    assert group[1].role is RoleName.FOLLOWER

    group[1].step(VoteRequest(sender=3, receiver=1, term=5, last_index=0, last_term=0))

    assert group[1].vote == 3


def test_a_removed_node_does_not_campaign() -> None:
    """Bug 24 of the known-bugs list."""
    group = cluster(3).elect(1)
    group[1].propose_membership(change(1, 2), b"")
    group.settle()
    group.tick(200)

    assert group[1].role is RoleName.LEADER
    assert group[1].term == 1


def test_a_node_that_a_pending_change_removes_may_campaign() -> None:
    """It alone may hold the entry that removes it, while those who are to carry on lack it (dissertation §4.2.2)."""
    group = cluster(2)
    disk = group.nodes[2].disk
    disk.hard_state = HardState(1, 2, 0)
    disk.entries = [Entry(1, 1, EntryKind.MEMBERSHIP, b"", voters(1))]
    group.crash(2).restart(2)
    assert group[2].membership == voters(1)
    assert group[1].membership == voters(1, 2)

    group.tick(200)

    assert group.leader.node_id == 1
    assert group[1].membership == voters(1)
    assert group[2].role is RoleName.FOLLOWER


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_clusters_of_every_size_elect_a_leader_by_themselves(count: int) -> None:
    """Bug 20 of the known-bugs list: single node cannot elect itself."""
    group = cluster(count).tick(150)

    assert all(group[n].leader == group.leader.node_id for n in group.nodes)
    assert all(group[n].commit_index >= 1 for n in group.nodes)


def test_an_election_among_two_nodes_needs_both() -> None:
    """Bug 11 of the known-bugs list: quorum off by one for even sizes."""
    group = cluster(2).crash(2).tick(300)

    assert group[1].role is RoleName.PRE_CANDIDATE
    assert group[1].term == 0


def test_a_bridge_partition_makes_progress_without_leadership_ping_pong() -> None:
    """1-2 are cut, both see 3."""
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).elect(1)
    group.cut((1, 2), (2, 1)).tick(300)
    term = group.leader.term

    group.tick(300)
    group.propose(group.leader.node_id, "a").settle()

    assert group.leader.term == term <= 2
    assert group.nodes[3].commands() == ["a"]


def test_a_leader_elected_after_a_death_refuses_pre_votes() -> None:
    group = cluster(3).elect(1).crash(1)
    for node in (2, 3):
        group[node].leader_gone()
    group.elect(2)

    group[2].step(PreVoteRequest(sender=3, receiver=2, term=9, last_index=9, last_term=9))

    (answer,) = (m for m in group[2].ready().messages if isinstance(m, PreVoteResponse))
    assert not answer.granted


def test_two_followers_of_a_dead_leader_never_split_the_vote():
    """Both campaign repeatedly, as in a fast failover, and each can be late. Links keep the order of messages."""
    for seed in range(300):
        rng, group = random.Random(seed), cluster(3).elect(3).crash(3)
        for node in rng.choices((1, 2), k=100):
            arrived = [message for message in group.network if message.receiver == node]
            if arrived and rng.random() < 0.8:
                group.network.remove(arrived[0])
                group.deliver(arrived[0])
            elif group[node].term == 1:
                group[node].leader_gone()
                group[node].campaign()
            group.run_node(node)

        group.settle()

        assert {group[1].role, group[2].role} == {RoleName.LEADER, RoleName.FOLLOWER}, seed
        assert group.leader.term == 2, seed


def test_a_pre_candidate_does_not_yield_to_a_rival_with_a_shorter_log():
    group = cluster(3, logs={1: "1@1", 2: "1@1 2@1"}).crash(3)
    group[1].campaign()
    group[2].campaign()

    assert group.settle().leader.node_id == 2


def test_a_pre_candidate_that_has_yielded_campaigns_again_if_its_rival_cannot_win():
    group = cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).cut((2, 1), (3, 1))
    group[1].campaign()
    group[2].campaign()
    assert group.settle()[2].role is RoleName.PRE_CANDIDATE

    group.tick(10, nodes=(1, 2))

    assert (group.leader.node_id, group.leader.term) == (2, 1)


def cross_pre_votes(group):
    for node in (1, 2):
        group[node].leader_gone()
        group[node].campaign()
    return group.settle()


def test_a_rival_that_cannot_win_delays_only_one_campaign():
    group = cross_pre_votes(cluster(3, election_timeout_ticks=10, heartbeat_interval_ticks=2).cut((2, 1), (3, 1)))

    for _ in range(10):
        group[2].tick()
        group[1].campaign()
        group.settle()

    assert (group.leader.node_id, group.leader.term) == (2, 1)


def test_a_node_yields_again_after_it_has_followed_a_leader():
    group = cross_pre_votes(cluster(3))
    group[1].transfer_leadership(3)

    cross_pre_votes(group.settle().crash(3))

    assert (group.leader.node_id, group.leader.term) == (1, 3)
