"""Decides which members should be voters, if an administrator has set a number of voters for the cluster. The module
has only pure functions.

    a voter is missing          ─► a spare becomes a voter
    a voter has been gone long  ─► the best spare takes its place, in one joint change; the old voter becomes a spare
    there is a voter too many   ─► it becomes a spare

With a tie-breaker, half of the voters can continue without the other half (`raftkv.raft.tie_breaker`). Two voters are
therefore better than three voters of which one has failed, and two zones should have equal numbers of voters:

    a voter has been gone long, and there is no spare ─► it becomes a spare, and so does one of the other zone
    voters are missing, and one zone has more        ─► its surplus voters become spares

Every learner is a spare. If a voter has failed, but no learner is ready to replace it, the voters stay the same. A
change never replaces a voter that answers, and always leaves a set of voters of which a majority answers.
`voter_keeper` carries out the planned changes of the voters.

A promotion that enlarges the quorum, such as from one voter to two, makes the cluster depend on the promoted learners.
If they fail before it is committed, not even a tie-breaker helps. Such a promotion waits for the end of their
*probation*, in which a learner that has returned must answer without interruption.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from raftkv.raft.quorum import majority
from raftkv.raft.tie_breaker import VOTERS_TIED
from raftkv.raft.types import Membership, NodeId

SETTLE_S: Final = 60.0
"""Time after a change of the voters during which a replacement is not reversed and surplus voters are not demoted. A
surplus voter might mean that an operator is replacing a member by hand.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class Standing:
    """What the leader knows about one member."""

    gone_s: float = 0.0
    """Time for which the member has not answered, or could not write to its disk; 0 if it works."""
    is_current: bool = False
    """Whether this member is healthy, and has received almost all log entries."""
    zone: str = ""
    """The member's failure domain (`--zone`); empty if unknown."""
    probation_s: float = 0.0
    """Number of seconds for which this learner must still answer before a quorum may depend on it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Exchange:
    """A change of the voters: some learners are promoted, and some voters are demoted."""

    promoted: frozenset[NodeId] = frozenset()
    demoted: frozenset[NodeId] = frozenset()
    wait_s: float = 0.0
    """Time until this change is due, unless a member fails or recovers first."""


def next_exchange(
    leader: NodeId,
    membership: Membership,
    standings: Mapping[NodeId, Standing],
    *,
    voters: int,
    replace_after_s: float,
    recent_voters: Mapping[frozenset[NodeId], float],
    quiet_s: float,
    has_tie_breaker: bool = False,
) -> Exchange | None:
    """Decide which learners and voters should change their roles next; None if no change is planned.

    Args:
        leader: ID of this node, which is the leader.
        membership: the current voters and learners.
        standings: what the leader knows about each member.
        voters: number of voters to keep; 0 if the membership should not be changed.
        replace_after_s: time without an answer after which a voter is replaced; 0 if no voter should be replaced.
        recent_voters: earlier sets of voters, and the time since each set was replaced.
        quiet_s: time since the voters last changed.
        has_tie_breaker: whether half of the voters can continue without the other half.
    """
    if not voters or membership.is_joint:
        return None
    if has_tie_breaker:
        standings = _with_assumed_zones(membership, standings)
    present = frozenset(node for node, one in standings.items() if not one.gone_s)
    exchange = (
        _filled(membership, standings, voters - len(membership.voters), recent_voters, has_tie_breaker=has_tie_breaker)
        or _reduced(leader, membership, standings, len(membership.voters) - voters, quiet_s=quiet_s)
        or _replaced(membership, standings, replace_after_s, recent_voters)
        or (_shrunk(leader, membership, standings, replace_after_s) if has_tie_breaker else None)
    )
    if exchange is None and has_tie_breaker and len(membership.voters) < voters:
        exchange = _balanced(leader, membership, standings, replace_after_s, quiet_s=quiet_s)
    if exchange is None:
        return None
    after = (membership.voters | exchange.promoted) - exchange.demoted
    return exchange if len(after & present) >= majority(len(after)) else None


def ready_spares(membership: Membership, standings: Mapping[NodeId, Standing]) -> list[NodeId]:
    """Learners that are ready to become voters, in ascending order."""
    return sorted(
        node for node in membership.learners if (one := standings.get(node)) and one.is_current and not one.gone_s
    )


def enlarges_quorum(membership: Membership, promoted: Collection[NodeId]) -> bool:
    """Whether a majority needs more voters after these learners were added to the voters."""
    return majority(len(membership.voters) + len(promoted)) > majority(len(membership.voters))


def _filled(
    membership: Membership,
    standings: Mapping[NodeId, Standing],
    missing: int,
    recent_voters: Collection[frozenset[NodeId]],
    *,
    has_tie_breaker: bool,
) -> Exchange | None:
    """Choose up to `missing` learners to promote. With a tie-breaker, the promotion must not make two zones more
    unequal. Learners whose promotion would restore a recent set of voters are chosen last.
    """
    voters, promoted, chosen = set(membership.voters), set[NodeId](), frozenset[NodeId]()
    lowest_lead = _difference_of_zones(voters, standings)
    spares = set(ready_spares(membership, standings))
    while spares and len(promoted) < missing:
        others = [spare for spare in spares if frozenset(voters | {spare}) not in recent_voters]
        best = _best(others or spares, voters, standings)
        spares.remove(best)
        voters.add(best)
        promoted.add(best)
        lead = _lead_of_a_zone(voters, standings)
        if not has_tie_breaker or lead <= lowest_lead:
            chosen, lowest_lead = frozenset(promoted), lead
    if not chosen:
        return None
    probation_s = max(standings[node].probation_s for node in chosen)
    return Exchange(promoted=chosen, wait_s=probation_s if enlarges_quorum(membership, chosen) else 0.0)


def _reduced(
    leader: NodeId, membership: Membership, standings: Mapping[NodeId, Standing], surplus: int, *, quiet_s: float
) -> Exchange | None:
    """Demote surplus voters: first those that do not answer, then those of the zone with the most voters."""
    voters = set(membership.voters)
    for _ in range(surplus):
        voters.remove(
            max(
                voters - {leader},
                key=lambda node: (_gone_s(node, standings), _crowding(node, voters - {node}, standings), node),
            )
        )
    demoted = membership.voters - voters
    return Exchange(demoted=demoted, wait_s=max(0.0, SETTLE_S - quiet_s)) if demoted else None


def _replaced(
    membership: Membership,
    standings: Mapping[NodeId, Standing],
    replace_after_s: float,
    recent_voters: Mapping[frozenset[NodeId], float],
) -> Exchange | None:
    """Plan the replacement of the voter that has not answered for the longest time."""
    gone = max(membership.voters, key=lambda node: (_gone_s(node, standings), node))
    gone_s = _gone_s(gone, standings)
    if not replace_after_s or not gone_s:
        return None
    others = membership.voters - {gone}

    def exchange(spare: NodeId) -> Exchange:
        """Promote `spare` in place of the missing voter, later than usual if that reverses a recent change."""
        ended_s = recent_voters.get(others | {spare}, SETTLE_S)
        wait_s = max(0.0, replace_after_s - gone_s, SETTLE_S - ended_s)
        return Exchange(promoted=frozenset({spare}), demoted=frozenset({gone}), wait_s=wait_s)

    choices = {spare: exchange(spare) for spare in ready_spares(membership, standings)}
    if not choices:
        return None
    soonest_s = min(choice.wait_s for choice in choices.values())
    return choices[_best((spare for spare in choices if choices[spare].wait_s == soonest_s), others, standings)]


def _shrunk(
    leader: NodeId, membership: Membership, standings: Mapping[NodeId, Standing], replace_after_s: float
) -> Exchange | None:
    """Demote the voter that has been gone longest. If there are two zones with equal numbers of voters, also demote a
    voter of the other zone, so that they stay equal.
    """
    voters = membership.voters
    gone = max(voters, key=lambda node: (_gone_s(node, standings), node))
    gone_s, demoted = _gone_s(gone, standings), {gone}
    if not replace_after_s or not gone_s or len(voters) <= 2:
        return None
    if _are_two_zones(standings) and not _difference_of_zones(voters, standings):
        zone = _zone(gone, standings)
        demoted.add(max(node for node in voters - {leader} if _zone(node, standings) != zone))
    return Exchange(demoted=frozenset(demoted), wait_s=max(0.0, replace_after_s - gone_s))


def _balanced(
    leader: NodeId,
    membership: Membership,
    standings: Mapping[NodeId, Standing],
    replace_after_s: float,
    *,
    quiet_s: float,
) -> Exchange | None:
    """Demote voters of the larger of two zones until both have the same number. The zones become unequal if a zone was
    lost, and only some of its members return.

    To give the other members of the smaller zone time to return, the change waits until the voters have been unchanged
    for `SETTLE_S`. It is due earlier if one of these members has been gone for `replace_after_s`.
    """
    voters = membership.voters
    lead = _lead_of_a_zone(voters, standings)
    if not replace_after_s or not lead or len(voters) - lead not in VOTERS_TIED:
        return None
    ((larger, _),) = Counter(_zone(node, standings) for node in voters).most_common(1)
    surplus = sorted(node for node in voters - {leader} if _zone(node, standings) == larger)[-lead:]
    gone_s = max(one.gone_s for one in standings.values() if one.zone != larger)
    wait_s = min(SETTLE_S - quiet_s, replace_after_s - gone_s) if gone_s else SETTLE_S - quiet_s
    return Exchange(demoted=frozenset(surplus), wait_s=max(0.0, wait_s))


def _with_assumed_zones(membership: Membership, standings: Mapping[NodeId, Standing]) -> Mapping[NodeId, Standing]:
    """If exactly two zones are known, assign each absent member without a known zone to the zone with fewer voters.

    A member names its zone when it connects, so a leader that has restarted does not know the zones of absent members.
    Without this guess, the leader would no longer treat the cluster as one with two zones of equally many voters.
    """
    zones = sorted({one.zone for one in standings.values()} - {""})
    if len(zones) != 2:
        return standings
    assumed = dict(standings)
    for node, one in sorted(standings.items()):
        if one.gone_s and not one.zone:
            counts = Counter(_zone(voter, assumed) for voter in membership.voters)
            assumed[node] = replace(one, zone=min(zones, key=lambda zone: counts[zone]))
    return assumed


def _are_two_zones(standings: Mapping[NodeId, Standing]) -> bool:
    zones = {one.zone for one in standings.values()}
    return len(zones) == 2 and "" not in zones


def _lead_of_a_zone(voters: Collection[NodeId], standings: Mapping[NodeId, Standing]) -> int:
    """Like `_difference_of_zones`, but 0 if no voter of one zone answers."""
    answering = {_zone(node, standings) for node in voters if not _gone_s(node, standings)}
    return _difference_of_zones(voters, standings) if len(answering) == 2 else 0


def _difference_of_zones(voters: Collection[NodeId], standings: Mapping[NodeId, Standing]) -> int:
    """Return the difference between the numbers of voters of two zones; 0 unless there are exactly two."""
    if not _are_two_zones(standings):
        return 0
    counts = Counter(_zone(node, standings) for node in voters)
    return abs(2 * max(counts.values()) - len(voters))


def _best(spares: Iterable[NodeId], voters: Collection[NodeId], standings: Mapping[NodeId, Standing]) -> NodeId:
    """Return the learner whose zone contains the fewest voters."""
    return min(spares, key=lambda node: (_crowding(node, voters, standings), node))


def _crowding(node: NodeId, voters: Iterable[NodeId], standings: Mapping[NodeId, Standing]) -> int:
    """Return the number of voters in the zone of `node`."""
    zone = _zone(node, standings)
    return sum(_zone(voter, standings) == zone for voter in voters) if zone else 0


def _zone(node: NodeId, standings: Mapping[NodeId, Standing]) -> str:
    return standings[node].zone if node in standings else ""


def _gone_s(node: NodeId, standings: Mapping[NodeId, Standing]) -> float:
    return standings[node].gone_s if node in standings else 0.0
