"""Decides whether a member stops for a peer that contradicts it. `decide` reads from top to bottom, and does no I/O.

**A member stops for the quorum that has replaced its cluster.** After `--force-new-cluster` and new members, the removed
ones can return and elect a leader. Clients know the addresses of both sides, so two of them could hold one lock. A
*copy* of a member's data that was started with this flag looks the same, unless it lacks entries that the real member
has reported as committed. Without that evidence the member stops, because an outage does less harm than a split brain.

**A healthy quorum stops for no other quorum.** Two quorums are then two installations, such as production and a copy of
its volumes behind a stale name. They refuse each other, and both continue. A member that has been without a leader for less
than `LEADERLESS_MAX_S` might still belong to a quorum, so the decision waits for that long.

A single voter is no quorum in this sense, because it can be one half of a cluster: each member of a pair can take over
(`raftkv.node.tie_breaker`), and any member can be started with `--force-new-cluster`. Without two quorums, a member
stops

1. if the peer has all its writes, and further ones,
2. if both have a leader, and the peer's cluster has as many voters or more, or
3. if the peer has a leader, and the peers that agree with this member are too few for a quorum.

A member that stops keeps its data. It copies the data of the other cluster only if that cluster has all of the member's
writes (`raftkv.startup.rebuilding`).
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from raftkv.lineage import LogSummary, contains_writes, is_ahead

LEADERLESS_MAX_S: Final = 5.0
"""Time in which a member of a working cluster finds its leader, after a start or in an election."""


@dataclass(frozen=True, slots=True)
class Differs:
    """The peer has another history.

    Attributes:
        has_clone: whether the peer is connected to another process with this member's ID, although this one is no clone
            (`raftkv.transport.clones`).
        other_leaderless_s: time for which the peer is known to have had no leader.
    """

    has_clone: bool = False
    other_leaderless_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Removes:
    """The peer reports that this member was removed.

    Attributes:
        is_survivor: whether the peer continues this cluster after `--force-new-cluster`: it has none of the other
            members, and nothing shows that it runs on a copy.
    """

    is_survivor: bool = False


@dataclass(frozen=True, slots=True)
class Refuses:
    """The peer refuses this member's data as an older copy, although a quorum has accepted it."""


@dataclass(frozen=True, slots=True)
class WasRemoved:
    """The caller is a member that this one has removed, and has another history."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Misses:
    """An unverified caller misses a member: its member table lists one at this node's address that has run before.

    Attributes:
        is_new: whether this process has created the data directory.
        is_only_voter: whether this member is the only voter of its cluster.
        is_same_cluster: whether the caller has this member's cluster ID.
        has_had_member: whether the caller's cluster has ever had this member's ID.
    """

    is_new: bool = False
    is_only_voter: bool = False
    is_same_cluster: bool = True
    has_had_member: bool = True


Report = Differs | Removes | Refuses | WasRemoved | Misses


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A member's information about itself and one peer. `raftkv.lineage` defines their log summaries and *histories*.

    Attributes:
        conflict: why their histories differ; empty if nothing shows that they do.
        is_stranger: whether the peer's cluster has another first leader, and so was created separately.
        is_alone: whether this member's cluster has no other member.
        has_quorum_left: whether the members that are not known to differ from this one are enough for a quorum.
        has_had_leader: whether this process has had a leader.
        leaderless_s: time since this process last had a leader, or has started.
    """

    own: LogSummary
    other: LogSummary
    conflict: str = ""
    is_stranger: bool = False
    is_alone: bool = False
    has_quorum_left: bool = True
    has_had_leader: bool = True
    leaderless_s: float = 0.0


class Verdict(Enum):
    CONTINUE = auto()
    PROVE = auto()
    """Continue, and commit an entry, which proves that this cluster has a quorum and a history of its own."""
    STOP = auto()
    STOP_FOR_GOOD = auto()
    """Also refuse the data at later starts, because the member could serve again while the peer is down."""
    HAS_LOST_DATA = auto()
    """Stop for good, because the data is not that of the member at this address."""


def decide(facts: Facts, report: Report) -> Verdict:
    if _can_do_without_stranger(facts):
        # Only a quorum without any write can be outdated. It has started without its volumes, and the peer has them.
        is_long_leaderless = isinstance(report, Differs) and report.other_leaderless_s > LEADERLESS_MAX_S
        return Verdict.STOP_FOR_GOOD if is_long_leaderless and is_ahead(facts.other, facts.own) else Verdict.CONTINUE
    if isinstance(report, Removes) and report.is_survivor and _is_quorum(facts.other):
        return Verdict.STOP_FOR_GOOD
    if _is_quorum(facts.own) and _is_quorum(facts.other) and _are_apart(facts):
        return Verdict.CONTINUE if isinstance(report, Misses) else _continue(facts)  # Anyone can call.
    match report:
        case Differs():
            return _if_it_differs(facts, report)
        case Removes():
            return _if_it_removes(facts)
        case Refuses():  # Without a leader, or without a quorum that it accepts, the peer might have recorded a clone.
            return Verdict.HAS_LOST_DATA if facts.other.is_serving else Verdict.CONTINUE
        case WasRemoved():
            return Verdict.STOP_FOR_GOOD if _outlasts(facts.other, facts.own) else Verdict.CONTINUE
        case Misses():
            return _if_it_misses(facts, report)


def _can_do_without_stranger(facts: Facts) -> bool:
    """A member that is alone has no peer that vouches for it: it might have lost its disk, and founded a new cluster."""
    return facts.is_stranger and not facts.is_alone and (facts.own.is_serving or facts.has_quorum_left)


def _is_quorum(summary: LogSummary) -> bool:
    return summary.is_serving and summary.voters > 1


def _may_be_quorum(facts: Facts) -> bool:
    is_electing = facts.has_quorum_left and facts.leaderless_s <= LEADERLESS_MAX_S
    return facts.own.voters > 1 and (facts.own.is_serving or is_electing)


def _are_apart(facts: Facts) -> bool:
    """If a cluster has written nothing since it was copied, only the last terms show that the leaders differ."""
    own, other = (one.lineage.term_at(one.last_index).number for one in (facts.own, facts.other))
    return bool(facts.conflict) or own != other


def _continue(facts: Facts) -> Verdict:
    return Verdict.CONTINUE if facts.conflict else Verdict.PROVE


def _if_it_differs(facts: Facts, report: Differs) -> Verdict:
    own, other = facts.own, facts.other
    is_other_electing = other.voters > 1 and not other.is_serving and report.other_leaderless_s <= LEADERLESS_MAX_S
    if report.has_clone or (_may_be_quorum(facts) and _is_quorum(other)) or (_is_quorum(own) and is_other_electing):
        return Verdict.CONTINUE
    if is_ahead(other, own):
        return Verdict.STOP_FOR_GOOD
    if is_ahead(own, other) or not other.is_serving:
        return Verdict.CONTINUE
    if own.is_serving and own.voters <= other.voters:
        return Verdict.STOP_FOR_GOOD
    return Verdict.CONTINUE if facts.has_quorum_left else Verdict.STOP


def _if_it_removes(facts: Facts) -> Verdict:
    own, other = facts.own, facts.other
    # A member that has just started does not wait: with other removed members, it would elect a leader meanwhile.
    is_quorum = facts.has_had_leader and _may_be_quorum(facts)
    if _outlasts(own, other) or (is_quorum and other.voters > 1 and _are_apart(facts)):
        return _continue(facts)
    if facts.conflict and not other.is_serving:  # A leftover member of another history.
        return Verdict.CONTINUE
    # Without a record, removed members could elect a leader while the peer restarts, and would then never stop.
    is_final = other.voters > 1 or (other.voters == 1 and not contains_writes(own, other, needs_marks=False))
    return Verdict.STOP_FOR_GOOD if is_final else Verdict.STOP


def _outlasts(cluster: LogSummary, single: LogSummary) -> bool:
    """Whether a cluster continues, although a single voter has removed its members with `--force-new-cluster`.

    The flag is meant for a cluster that is lost. If it still serves, the side that is ahead continues, and otherwise the
    one with more voters.
    """
    if not cluster.is_serving or single.voters != 1 or is_ahead(single, cluster):
        return False
    return cluster.voters > 1 or is_ahead(cluster, single)


def _if_it_misses(facts: Facts, report: Misses) -> Verdict:
    """Anyone who can connect to the peer port can send such a table. It therefore counts only if this node has no peer
    to ask: if it is new and has never had a leader, or if it is the only voter.
    """
    is_empty = report.is_new and not facts.own.write_index
    if not report.is_same_cluster:  # The ID does not follow from the flags, for example after a restore.
        has_lost_data = is_empty and facts.is_alone and report.has_had_member
    elif is_empty and (facts.is_alone or not facts.has_had_leader):
        has_lost_data = True
    elif report.is_only_voter and facts.conflict:
        return _if_it_differs(facts, Differs())
    else:
        has_lost_data = report.is_only_voter and facts.other.commit_index > facts.own.last_index
    return Verdict.HAS_LOST_DATA if has_lost_data else Verdict.CONTINUE
