"""Messages that Raft rules out, unless members have lost data: they never cause an assertion error or a wrong ack.

A *mark* is the random number in a leader's first entry, which tells two leaders of one term apart.
"""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from raftkv import wire
from raftkv.errors import PeerError
from raftkv.raft import (
    AppendRequest,
    AppendResponse,
    Entry,
    EntryKind,
    HeartbeatRequest,
    InstallSnapshot,
    LogConflictError,
    LogLostError,
    Membership,
    Message,
    Proposal,
    Raft,
    RaftConfig,
    RoleName,
    SnapshotMeta,
)
from raftkv.raft.types import HardState

THREE = Membership(voters=frozenset({1, 2, 3}))


def node(*terms: int, commit_index: int = 0, membership: Membership = THREE, term_mark: bytes = b"") -> Raft:
    """Node 1, whose log has one entry for each of these terms."""
    return Raft(
        RaftConfig(node_id=1, term_mark=term_mark),
        hard_state=HardState(terms[-1], commit_index=commit_index),
        snapshot=SnapshotMeta(0, 0, membership),
        entries=[Entry(index, term) for index, term in enumerate(terms, 1)],
        applied_index=0,
        rng=random.Random(1),
    )


def settle(raft: Raft) -> None:
    while raft.has_ready():
        ready = raft.ready()
        if ready.save is not None:
            raft.saved(ready.save.mark)
        if ready.committed:
            raft.applied(ready.committed[-1].index)


def leader(*terms: int, term_mark: bytes = b"") -> Raft:
    """The only voter, with the learners 2 and 3."""
    raft = node(*terms, membership=Membership(frozenset({1}), learners=frozenset({2, 3})), term_mark=term_mark)
    raft.campaign()
    settle(raft)
    return raft


@pytest.mark.parametrize(
    "message",
    [
        AppendRequest(2, 1, 5, prev_index=1, prev_term=1, commit_index=2, entries=(Entry(2, 5),)),
        AppendRequest(2, 1, 5, 1, 1, 4, entries=(Entry(2, 5), Entry(3, 5), Entry(4, 5))),
        AppendRequest(2, 1, 5, prev_index=2, prev_term=5, commit_index=2),
        AppendRequest(2, 1, 5, prev_index=3, prev_term=5, commit_index=3),
        AppendRequest(2, 1, 5, prev_index=9, prev_term=1, commit_index=3),
        InstallSnapshot(2, 1, 5, SnapshotMeta(3, 5, THREE)),
        InstallSnapshot(2, 1, 5, SnapshotMeta(9, 1, THREE)),
    ],
)
def test_a_follower_stops_if_the_leader_contradicts_its_committed_entries(message: Message) -> None:
    follower = node(1, 2, 2, commit_index=3)

    with pytest.raises(LogConflictError, match="this node has committed"):
        follower.step(message)

    assert [follower.term_at(index) for index in (1, 2, 3)] == [1, 2, 2]


def test_a_follower_stops_if_a_term_has_a_second_leader() -> None:
    follower = node(1)
    follower.step(HeartbeatRequest(2, 1, 2, commit_index=0))

    with pytest.raises(LogConflictError, match="2 and 3 both lead term 2"):
        follower.step(HeartbeatRequest(3, 1, 2, commit_index=0))


def test_a_leader_ignores_an_acknowledgement_beyond_its_log() -> None:
    raft = leader(1)

    raft.step(AppendResponse(2, 1, raft.term, prev_index=1, accepted=True, match_index=6))

    assert (raft.role, raft.status().followers[2].match_index) == (RoleName.LEADER, 0)


def test_a_node_does_not_campaign_without_an_entry_that_another_node_has_committed() -> None:
    raft = node(1, 1, membership=Membership(frozenset({1})))
    raft.require_log(term=1, index=3)

    for _ in range(200):
        raft.tick()
        settle(raft)

    assert (raft.role, raft.term) == (RoleName.FOLLOWER, 1)
    raft.require_log(term=1, index=2)
    raft.campaign()
    settle(raft)
    assert raft.role is RoleName.LEADER


def test_a_leader_begins_its_term_with_its_mark() -> None:
    raft = leader(1, 1, 3, 3, term_mark=b"12345678")

    assert [(one.index, one.term, one.data) for one in raft.term_starts(1)] == [
        (2, 1, b""),
        (3, 3, b""),
        (5, 4, b"12345678"),
    ]


def random_message(rng: random.Random, raft: Raft) -> Message:
    """A message of any kind with small random numbers, which are often plausible."""
    cls = rng.choice(Message.__args__)
    term = max(1, raft.term + rng.choice((-1, 0, 0, 0, 0, 0, 0, 1)))
    index, voters = rng.randrange(raft.last_index + 3), frozenset(rng.sample((1, 2, 3, 4), rng.randint(1, 3)))
    terms = sorted(rng.randint(1, term) for _ in range(4))
    last = Entry(index + 3, terms[3], EntryKind.MEMBERSHIP, b"", Membership(voters))
    special = {
        "prev_index": index,
        "prev_term": terms[0] if index else 0,
        "entries": (Entry(index + 1, terms[1]), Entry(index + 2, terms[2]), last)[: rng.randrange(4)],
        "snapshot": SnapshotMeta(index + 1, terms[0], Membership(voters)),
        "proposals": (Proposal(b"x"),),
    }
    values = [
        special.get(name, rng.random() < 0.7 if cls.__annotations__[name] == "bool" else rng.randrange(index + 3))
        for name in cls.__match_args__[3:]
    ]
    return cls(rng.choice((2, 3, 4)), 1, term, *values)


@pytest.mark.long
def test_no_sequence_of_well_formed_messages_causes_an_assertion_error() -> None:
    stepped = 0
    for seed in range(1500):
        rng = random.Random(seed)
        raft = leader(1, 2, 2) if seed % 2 else node(1, 2, 2, commit_index=2)
        with suppress(LogConflictError, LogLostError):
            for _ in range(60):
                with suppress(PeerError):
                    raft.step(wire.decode_message(wire.encode_message(random_message(rng, raft))))
                    stepped += 1
                raft.tick(rng.choice((1, 1, 40)))
                if rng.random() < 0.7:
                    settle(raft)
                    raft.compact(rng.randrange(raft.applied_index + 1))
                raft.check()

    assert stepped > 10_000
