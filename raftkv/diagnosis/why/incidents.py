"""Finds every change of the leader, and every member that was down, in the merged events of all nodes (`timeline`).

A failover is recognized by its end, at which a node becomes the leader of a new term. A failover is still in progress
if, at the end of all flight records (the nodes' event logs; see `raftkv.node.health.flight_record`), no node knows a
leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from raftkv.diagnosis.why.explanation import AFTER_S, Cause, Failover, Leadership, explain, members_listed
from raftkv.diagnosis.why.timeline import Timeline, TimelineEvent

REFUSES = "refuses"
"""Replaces `died` on the live page of a minority, which cannot tell that from a firewall."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Absence:
    """A period during which a member was down. `back_at` is None if it is still down. `how` is `died`, `stopped` or
    `failed`.
    """

    node: str
    began_at: float
    back_at: float | None
    how: str
    detail: str = ""
    is_end_told: bool = False
    """Whether a failover already says how this member went down, so that only its return is reported."""

    @property
    def at(self) -> float:
        """The time by which this absence is sorted in a report."""
        return self.back_at if self.is_end_told and self.back_at is not None else self.began_at


def failovers(timeline: Timeline) -> list[Failover]:
    """Return every change of the leader and every outage within a term, oldest first. The last failover might still be in progress."""
    found: list[Failover] = []
    previous: Leadership | None = None
    leaderships = _leaderships(timeline.events)
    for position, current in enumerate(leaderships):
        end = leaderships[position + 1].position if position + 1 < len(leaderships) else len(timeline.events)
        # Skip an election that happened before the first event in the flight records, because its cause is unknown.
        if previous is not None or _is_seen_from_the_start(timeline.events[: current.position], current):
            found.append(explain(timeline, previous, current, end))
        previous = current
    if previous is not None and _is_leaderless(timeline):
        found.append(explain(timeline, previous, None, len(timeline.events)))
    # A leader that hangs keeps its term if the others have no quorum to replace it.
    for event in (one for one in timeline.events if one.get("is_outage")):
        lag_s, node = event.get("lag_ms") / 1000, event.node
        since = event.at - lag_s
        if not any(one.began_at < since + lag_s / 2 and since < (one.led_at or event.at) for one in found):
            hung = Failover(
                cause=Cause.HUNG, previous=node, leader=node, term=event.term, began_at=since, led_at=event.at
            )
            found.append(replace(hung, outage_s=lag_s, stood_still_s=lag_s, terms=0, events=(event,)))
    return sorted(found, key=lambda one: (not one.leader, one.term))


def absences(timeline: Timeline, known: Sequence[Failover] = ()) -> list[Absence]:
    """Return the times during which members were down, oldest first. If one of the `known` failovers already describes
    how a leader went down, only the leader's return is reported.
    """
    away: dict[str, Absence] = {}
    found: list[Absence] = []
    members: set[str] = set()
    for event in timeline.events:
        peer = str(event.get("peer"))
        members = members_listed(event) or members
        match event.kind:
            case "peer" if event.get("state") == "dead" and (peer in members or not members):
                away.setdefault(peer, Absence(node=peer, began_at=event.at, back_at=None, how="died"))
            case "stopped" | "failed":  # A node's own flight record is more reliable than the records of other nodes.
                since = away[event.node].began_at if event.node in away else event.at
                detail = str(event.get("error", ""))
                away[event.node] = Absence(node=event.node, began_at=since, back_at=None, how=event.kind, detail=detail)
            case "start" if event.node in away:
                found.append(replace(away.pop(event.node), back_at=event.at))
            # The member's own record of its start might be lost.
            case "peer" if event.get("state") == "connected" and peer in away:
                one = replace(away.pop(peer), back_at=event.at)
                if not _was_running(timeline, one):
                    found.append(one)
    untold: list[Absence] = []
    for one in (*found, *away.values()):
        story = next((failover for failover in known if _is_its_end(failover, one)), None)
        if story is None:
            untold.append(one)
        elif one.back_at is not None and not _tells_of_return(story, one):
            untold.append(replace(one, is_end_told=True))
    return sorted(untold, key=lambda one: one.at)


def _was_running(timeline: Timeline, absence: Absence) -> bool:
    """Return whether the node's own record proves that the node was not down, but only refused connections."""
    own = [event for event in timeline.events if event.node == absence.node]
    before = [event.event.run for event in own if event.at <= absence.began_at]
    after = [event.event.run for event in own if event.at >= (absence.back_at or 0.0)]
    return bool(before and after) and before[-1] == after[0]


def _is_its_end(failover: Failover, absence: Absence) -> bool:
    end = failover.led_at if failover.led_at is not None else absence.began_at
    return failover.previous == absence.node and failover.began_at <= absence.began_at <= end + AFTER_S


def _tells_of_return(failover: Failover, absence: Absence) -> bool:
    return any(event.kind == "start" and event.node == absence.node for event in failover.events)


def _leaderships(events: Sequence[TimelineEvent]) -> list[Leadership]:
    """Return the leaders of all terms. The time of an election comes from the winner's record, if available."""
    found: dict[int, Leadership] = {}
    for position, event in enumerate(events):
        if event.kind != "leader":
            continue
        leader = str(event.get("leader"))
        one = found.setdefault(event.term, Leadership(event.term, leader, event.at, position))
        one.known.setdefault(event.node, event.at)
        if event.node == leader and not one.is_own:
            one.at, one.is_own = event.at, True
    return [found[term] for term in sorted(found)]


def _is_seen_from_the_start(events: Sequence[TimelineEvent], first: Leadership) -> bool:
    """Return whether the flight records contain the election of the first known leader."""
    is_elected = first.is_own or any(event.get("for_term") == first.term for event in events)
    return is_elected and any(event.kind == "start" for event in events)


def _is_leaderless(timeline: Timeline) -> bool:
    """Return whether all running nodes know no leader, according to their flight records."""
    runs: dict[str, bool] = {}
    knows: dict[str, bool] = {}
    for event in timeline.events:
        match event.kind:
            case "stopped" | "failed":
                runs[event.node] = False
            case "peer" if event.get("state") == "dead":  # A node that died could not record its own end.
                runs[str(event.get("peer"))] = False
            case "start":
                runs[event.node], knows[event.node] = True, False
            case "leader":
                runs[event.node], knows[event.node] = True, True
            case "no-leader" | "campaign" | "step-down":
                knows[event.node] = False
    living = [node for node in timeline.nodes if runs.get(node, False)]
    return bool(living) and not any(knows.get(node, False) for node in living)
