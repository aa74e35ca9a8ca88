"""Finds the cause and the duration of a failover, starting from the new leader.

    previous leader ──► what ended its leadership ──► who requested votes, and why ──► new leader ──► when the others
    knew
                        (its own record, if available, or else what the others observed)

A node's *flight record* is its log of elections and failures; `raftkv.node.health.flight_record` lists the kinds of
events and their fields. The `Timeline` has the events of all nodes in order. The *tie-breaker* is a record outside the
cluster that lets half of the voters continue (`raftkv.raft.tie_breaker`).

A duration is measured on one node's clock if this node observed its beginning and its end. The new leader, for example,
knows when it received the old leader's last message, and when it won the election. Missing flight records are not
replaced by guesses. If a leader stopped responding, and its record is unavailable, the leader is described as "hung or
partitioned".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum

from raftkv.diagnosis.why.timeline import Timeline, TimelineEvent
from raftkv.wording import listed

BEFORE_S = 60.0
"""Problems that were recorded more than this number of seconds before an outage do not count as its cause."""
AFTER_S = 3.0
"""Events up to this time after the new leader's election belong to the same failover."""
STOOD_STILL_S = 0.25
"""Minimum duration of a leader's stall that counts as the cause of a failover. The stall must also last at least half
as long as the time without messages from that leader.
"""


UNHEARD = "it was not heard, and heard others"
"""UNHEARD and DEAF are the values of `detail` in JSON for a partition that lost messages in one direction only."""
DEAF = "it heard too few, and was heard"
SLOW_LINK = "its network link was much slower than those of a quorum"
HANDED_OVER = "and handed over"
"""Value of `detail` if a stopped leader transferred its leadership before its process ended."""
UNRECORDED = "only its own record shows why"
"""Value of `detail` if a leader transferred its leadership, and its record is unavailable."""
_OF_A_START = frozenset({"start", "campaign", "answer", "counted", "step-down", "leader"})
_VOTERS = ("voters", "outgoing_voters")
TOGETHER_S = 0.5
"""If a node loses several connections within this number of seconds, the losses count as one event."""


class Cause(Enum):
    """The reason why a leader lost its leadership."""

    STARTED = "started"
    """There was no leader before, or all nodes were started again."""
    DIED = "died"
    """The old leader was killed or crashed: others lost their connections, or it restarted without a regular stop."""
    FAILED = "failed"
    """The old leader stopped because of an error, which is in its flight record."""
    STOPPED = "stopped"
    """The old leader was asked to stop."""
    SICK = "sick"
    """The old leader was unhealthy, and transferred leadership, resigned or was replaced."""
    MOVED = "moved"
    """A client requested a leadership transfer, or another voter was better suited
    (`raftkv.node.membership.placement`).
    """
    HUNG = "hung"
    """The old leader's process hung and continued later."""
    CUT_OFF = "cut off"
    """The old leader was running, but partitioned from the other nodes, which had a quorum."""
    NO_QUORUM = "no quorum"
    """The old leader was running, but too few nodes responded. The others had no quorum without it, either."""
    SILENT = "silent"
    """The old leader stopped responding, and its flight record is unavailable."""
    HALVED = "halved"
    """The leader lost half of the voters, and continued without them with the help of the tie-breaker."""
    REMOVED = "removed"
    """The old leader was removed, or lost its vote."""
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Leadership:
    """The leadership of one node in one term. `position` is the timeline index of the first event that names this
    leader. `known` maps each node to the time at which it learned of this leader.
    """

    term: int
    leader: str
    at: float
    position: int
    known: dict[str, float] = field(default_factory=dict)
    is_own: bool = False
    """Whether the time `at` comes from the leader's own flight record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failover:
    """A change of the leader, with its cause and its duration. All times are those of the merged timeline, and all
    durations are in seconds.

    Attributes:
        previous: the previous leader; empty if there was none.
        leader: the new leader; empty if there is none yet.
        term: the new leader's term, or the last one for which votes were requested.
        began_at: the start of the outage, or its first sign.
        led_at: when the new leader was elected.
        outage_s: time from the old leader's last message to the new leader until the election.
        known_s: time from the election until the last node with a flight record knew the new leader.
        stood_still_s: how long the old leader's process hung; None if it did not.
        silent_s: time from the old leader's last message to the first request for votes.
        terms: number of terms until a leader was elected, which is more than 1 if votes were split or a candidate
            failed, and 0 if the leader continued in its term.
        minority: nodes that report that there is no leader, if the other nodes might have one.
        recordless: nodes that could not continue with half of the voters, because they could not reach the
            tie-breaker's record.
        events: all events of the failover, in order.
    """

    cause: Cause
    previous: str
    leader: str
    term: int
    began_at: float
    led_at: float | None
    outage_s: float | None = None
    known_s: float | None = None
    stood_still_s: float | None = None
    silent_s: float | None = None
    terms: int = 1
    detail: str = ""
    minority: tuple[str, ...] = ()
    recordless: tuple[str, ...] = ()
    events: tuple[TimelineEvent, ...] = ()


def voters_listed(event: TimelineEvent) -> set[str]:
    """Return the voters that an event of the kind `start` or `members` lists; an empty set for other events."""
    return {node for group in _VOTERS for node in event.get(group, ())} if event.kind in ("start", "members") else set()


def members_listed(event: TimelineEvent) -> set[str]:
    """Return the members that an event of the kind `start` or `members` lists; an empty set for other events."""
    return voters_listed(event) | set(event.get("learners", ())) if event.kind in ("start", "members") else set()


def explain(timeline: Timeline, previous: Leadership | None, current: Leadership | None, end: int) -> Failover:
    """Explain the failover between two leaders. `current` is None if there is no new one yet. `end` is the position at
    which `current` was replaced, or else the length of the timeline.
    """
    return _Explanation(timeline, previous, current, end).failover()


class _Explanation:
    """Explains one failover, from the events between the two leaders (`before`), and the events from the new leader's
    election to the next failover (`after`).
    """

    def __init__(self, timeline: Timeline, previous: Leadership | None, current: Leadership | None, end: int) -> None:
        self._old = previous.leader if previous else ""
        self._previous = previous
        self._current = current
        self._nodes = set(timeline.nodes)
        start = previous.position if previous else 0
        stop = current.position if current else end
        self._stop_at = current.at if current else timeline.events[-1].at
        between = timeline.events[start:stop]
        begin = self._leaderless_since(between) - BEFORE_S if current else float("-inf")
        self._whole_before = [event for event in between if event.at >= begin]
        self._before = [event for event in self._whole_before if not self._names_old_leader(event)]
        self._after = timeline.events[stop:end]
        self._until_new = timeline.events[:stop]
        self._members = next(filter(None, map(members_listed, reversed(self._until_new))), self._nodes)
        self._lost_half = self._find_lost_half()
        self._quorum_loss = self._find_quorum_loss()
        self._gone = self._lost_half or self._find_unresponsive() or {self._old}
        """The members whose loss caused the failover."""
        self._last_loss = self._find_last_loss()
        self._stalled = self._find_stalled()

    def failover(self) -> Failover:
        current = self._current
        cause, detail = self._cause()
        events = self._story(cause)
        silent_s = self._silence()
        outage_s = self._outage(cause, silent_s)
        began_at = events[0].at if events else self._stop_at
        campaigns = [int(event.get("for_term", 0)) for event in self._before if event.kind == "campaign"]
        return Failover(
            cause=cause,
            detail=detail,
            previous=self._old,
            leader=current.leader if current else "",
            term=current.term if current else max(campaigns, default=0),
            began_at=min(began_at, self._stop_at - outage_s) if current and outage_s is not None else began_at,
            led_at=current.at if current else None,
            outage_s=outage_s,
            known_s=self._known(),
            stood_still_s=self._stood_still(),
            silent_s=silent_s,
            terms=current.term - (self._previous.term if self._previous else 0) if current else 0,
            minority=() if current else self._minority(),
            recordless=self._recordless(),
            events=tuple(events),
        )

    def _leaderless_since(self, events: Sequence[TimelineEvent]) -> float:
        """Return when the last node noticed that there was no leader. The first node would be misleading, because a
        partitioned node can lose its leader long before the failover.
        """
        since: dict[str, float] = {}
        for event in events:
            if event.kind == "leader":
                since.pop(event.node, None)
            elif event.kind in ("campaign", "no-leader"):
                since.setdefault(event.node, event.at)
        # Leave out the old leader if possible, because it might have been down.
        others = [at for node, at in since.items() if node != self._old]
        return max(others or since.values(), default=self._stop_at)

    # --- why ----------------------------------------------------------------------------------------------------------

    def _cause(self) -> tuple[Cause, str]:
        """Find the cause in the old leader's own flight record, or else in those of the other nodes."""
        if not self._old or self._everybody_started():
            return Cause.STARTED, ""
        if self._lost_half:
            return Cause.HALVED, listed(sorted(self._lost_half))
        if failed := self._as_leader("failed"):
            return Cause.FAILED, str(failed[-1].get("error", ""))
        if self._as_leader("stopping"):
            return Cause.STOPPED, HANDED_OVER if self._was_transferred() else ""
        sickness = self._sickness()
        if self._was_transferred():
            return (Cause.SICK, sickness) if sickness else (Cause.MOVED, self._why_it_moved())
        if self._stalled:
            return Cause.NO_QUORUM, listed(sorted(self._stalled))
        if self._is_dead() and self._quorum_loss is None:
            return Cause.DIED, ""
        if self._stood_still() is not None:
            return Cause.HUNG, ""
        if any(event.kind == "objection" and self._is_sign(event) for event in self._before):
            return Cause.SICK, SLOW_LINK
        if sickness:
            return Cause.SICK, sickness
        if self._quorum_loss is not None:
            return Cause.NO_QUORUM, listed(sorted(self._find_unresponsive()))
        cause = self._why_it_stepped_down()
        if cause is Cause.SILENT:
            campaign = self._first_campaign()
            link = (campaign.get("links") or {}).get(self._old, "up") if campaign else "up"
            return cause, "" if link == "up" else str(link)
        return cause, self._direction() if cause is Cause.CUT_OFF else ""

    def _why_it_moved(self) -> str:
        """Return the reason that the old leader recorded directly before its last transfer; empty after a request."""
        if self._old not in self._nodes:
            return UNRECORDED
        planned = reason = ""
        for event in self._before:
            if event.node == self._old and event.kind == "placement":
                planned = str(event.get("reason", ""))
            elif event.node == self._old and event.kind == "transfer" and event.get("state") == "begun":
                reason, planned = planned, ""
        return reason

    def _was_transferred(self) -> bool:
        """Without the new leader's record, the old leader's last transfer to it counts, unless it was given up."""
        if self._campaigns("transfer"):
            return True
        if self._current is None or self._current.leader in self._nodes:
            return False
        last = self._of_old("transfer")[-1:]
        return any(one.get("state") == "begun" and one.get("target") == self._current.leader for one in last)

    def _find_lost_half(self) -> set[str]:
        """Return the members that the leader lost, if it continued with half of the voters."""
        if self._current is None or self._current.leader != self._old:
            return set()
        won = self._won()
        return self._voters_at(won) - set(won.get("half", ())) if won else set()

    def _won(self) -> TimelineEvent | None:
        """Return the last event in which the tie-breaker let half of the voters continue."""
        won = [event for event in self._before if event.kind == "tie-break" and event.get("state") == "won"]
        return won[-1] if won else None

    def _voters_at(self, event: TimelineEvent) -> set[str]:
        """Return the voters that the node which recorded `event` knew at that time."""
        earlier = self._until_new[: self._until_new.index(event)]
        own = (voters_listed(one) for one in reversed(earlier) if one.node == event.node)
        return next(filter(None, own), self._members)

    def _find_quorum_loss(self) -> TimelineEvent | None:
        """Return the event in which the old leader stepped down because too few nodes responded. Return None if the
        others could elect a leader without it: in that case it was partitioned, and the cluster kept its quorum.
        """
        steps = [event for event in self._of_old("step-down") if event.get("role") == "leader"]
        loss = next((event for event in steps if event.get("cause") == "no quorum"), None)
        if loss is None or self._current is None or self._current.leader == self._old:
            return loss
        if won := self._won():
            return loss if self._old in won.get("half", ()) else None
        voters = self._voters_at(loss)
        others = voters - {self._old} - self._returned_after(loss)
        return loss if 2 * len(others) <= len(voters) else None

    def _returned_after(self, loss: TimelineEvent) -> set[str]:
        """Return the nodes that, by their own records, were down or hung when the old leader lost its quorum."""
        later = [event for event in self._before if event.node != self._old and event.at >= loss.at]
        return {
            event.node
            for event in later
            if event.kind == "start"
            or (event.kind == "held-up" and event.at - float(event.get("lag_ms", 0)) / 1000 <= loss.at)
        }

    def _find_unresponsive(self) -> set[str]:
        """Return the voters that did not respond when the quorum was lost. The set is empty if the records identify too
        few of them to explain the loss.
        """
        loss = self._quorum_loss
        if loss is None:
            return set()
        voters = self._voters_at(loss)
        unconnected = {peer for peer, state in (loss.get("links") or {}).items() if state != "up"}
        found = voters & (unconnected | self._returned_after(loss))
        return found if 2 * len(voters - found) <= len(voters) else set()

    def _find_last_loss(self) -> TimelineEvent | None:
        """Return the event that ended the service: the old leader lost its connection to the last of the members in
        `_gone`. Return None unless its record shows a lost connection to each of them.
        """
        end = self._won() if self._lost_half else self._quorum_loss
        lost: dict[str, TimelineEvent] = {}
        for event in self._until_new[: self._until_new.index(end)] if end else ():
            if event.node == self._old and event.kind == "peer" and event.get("peer") in self._gone:
                if event.get("state") == "connected":
                    lost.pop(str(event.get("peer")), None)
                elif event.get("state") == "lost":
                    lost[str(event.get("peer"))] = event
        return max(lost.values(), key=lambda event: event.at) if lost.keys() == self._gone else None

    def _why_it_stepped_down(self) -> Cause:
        own = [
            *self._of_old("step-down"),
            *(event for event in self._old_leader_events_after() if event.kind == "step-down"),
        ]
        causes = {event.get("cause") for event in own if event.get("role") == "leader"}
        if "removed" in causes:
            return Cause.REMOVED
        if "unfit" in causes:
            return Cause.SICK
        if causes & {"no quorum", "later term"}:
            return Cause.CUT_OFF
        return Cause.SILENT if self._campaigns("silence") else Cause.UNKNOWN

    def _direction(self) -> str:
        """Find out in which direction messages were lost while the old leader was partitioned from the others."""
        campaign = self._first_campaign()
        if campaign is not None and any(event.at >= campaign.at for event in self._of_old("answer")):
            return UNHEARD
        if any(event.kind == "resigned" for event in self._before):
            return DEAF
        return ""

    def _find_stalled(self) -> dict[str, float]:
        """Return since when each voter hung, if a quorum did so until the first request for votes. The old leader had
        no quorum then, even if its record is missing.
        """
        # Voters that continue reconnect to the old leader, so `_first_campaign` can miss their request, or find a later one.
        recent = (one for one in self._before if one.kind == "campaign" and one.at > self._stop_at - AFTER_S)
        campaigns = filter(None, (self._first_campaign(), next(recent, None)))
        campaign = min(campaigns, key=lambda one: one.at, default=None)
        if campaign is None or self._quorum_loss is not None:
            return {}
        heard_at = campaign.at - (campaign.get("silent_ms") or 0) / 1000
        stalls = (one for one in self._before if one.kind == "held-up" and one.at > heard_at - TOGETHER_S)
        since = {one.node: one.at - one.get("lag_ms", 0) / 1000 for one in stalls}
        voters = self._voters_at(campaign)
        found = {node: at for node, at in since.items() if node in voters - {self._old} and at < campaign.at - AFTER_S}
        return found if 2 * len(found) > len(voters) else {}

    def _everybody_started(self) -> bool:
        """Return whether the records show that every member has restarted since it last followed the old leader."""
        everybody = self._members | {self._old}
        started: set[str] = set()
        for event in self._whole_before:
            if event.kind == "start":
                started.add(event.node)
            elif self._names_old_leader(event):
                started.discard(event.node)
        return len(everybody) > 1 and started >= everybody

    def _minority(self) -> tuple[str, ...]:
        """Return the nodes whose records are available, if the remaining members form a quorum and so might have
        elected a leader that no record shows.
        """
        missing = self._members - self._nodes
        has_tie_breaker = any(event.kind == "tie-break" for event in self._until_new)
        # With a tie-breaker, half of the voters are sufficient.
        needed = (len(self._members) + (not has_tie_breaker)) / 2
        return tuple(sorted(self._nodes)) if missing and len(missing) >= needed else ()

    def _recordless(self) -> tuple[str, ...]:
        """Return the nodes that could not reach the tie-breaker record, unless another node won with it."""
        answers = [(event.node, event.get("state")) for event in self._before if event.kind == "tie-break"]
        found = {node for node, state in answers if state == "unreachable"}
        return tuple(sorted(found)) if all(node in found for node, state in answers if state == "won") else ()

    def _is_dead(self) -> bool:
        """Return whether another node found the old leader dead, or the old leader restarted without a regular stop."""
        starts = [
            *self._of_old("start"),
            *(event for event in self._old_leader_events_after() if event.kind == "start"),
        ]
        return any(self._is_loss(event, "dead") and event.get("peer") == self._old for event in self._before) or any(
            (event.get("previous") or {}).get("ended") == "without a stop" for event in starts
        )

    def _stood_still(self) -> float | None:
        """Return how long the old leader's event loop was blocked during the election, by its own record."""
        silent_s = self._silence() or 0.0
        for event in [*self._of_old("held-up"), *self._old_leader_events_after()]:
            lag_s = float(event.get("lag_ms", 0)) / 1000
            is_then = self._stop_at - silent_s - lag_s - 1.0 <= event.at - lag_s <= self._stop_at
            if (
                event.kind == "held-up"
                and is_then
                and self._had_quorum(event.at - lag_s)
                and lag_s >= max(STOOD_STILL_S, silent_s / 2)
            ):
                return lag_s
        return None

    def _old_leader_events_after(self) -> Iterator[TimelineEvent]:
        """Yield the old leader's events after the election, until it restarts, requests votes or follows a leader."""
        for event in self._after:
            if event.node == self._old:
                yield event
                if event.kind in ("leader", "campaign", "start"):
                    return

    def _sickness(self) -> str:
        """Return the problem in the old leader's last health report, which might be older than its leadership."""
        for event in reversed(self._until_new):
            if event.node == self._old and event.kind in ("health", "start"):
                severity = event.get("severity")
                return "" if severity in (None, "well") else str(event.get("reasons") or severity)
        return ""

    # --- how long -----------------------------------------------------------------------------------------------------

    def _outage(self, cause: Cause, silent_s: float | None) -> float | None:
        """Return the duration of the outage, measured with the new leader's clock if possible; None if unknown."""
        current = self._current
        if current is None or not self._old or cause is Cause.STARTED:
            return None
        if self._stalled:
            return current.at - max(self._stalled.values())
        begun = [event for event in self._of_old("transfer") if event.get("state") == "begun"]
        if begun and self._campaigns("transfer"):
            return max(0.0, current.at - begun[-1].at)
        if cause is Cause.HALVED and self._last_loss:
            return max(0.0, current.at - self._last_loss.at)
        lost = [event for event in self._before if self._is_loss(event, "lost") and self._is_lasting(event)]
        if cause in (Cause.DIED, Cause.FAILED, Cause.STOPPED) and lost:
            own = [event for event in lost if event.node == current.leader]
            return max(0.0, current.at - (own or lost)[0].at)
        campaign = self._first_campaign()
        unheard_s = self._unheard()
        if campaign is not None and silent_s is not None:
            return max(0.0, current.at - campaign.at + silent_s, unheard_s)
        if unheard_s:
            return unheard_s
        steps = [event for event in self._of_old("step-down") if event.get("role") == "leader"]
        ended = [*steps, *self._of_old("failed")]
        return max(0.0, current.at - ended[0].at) if ended else None

    def _silence(self) -> float | None:
        """Return the time from the old leader's last message to the first request for votes."""
        campaign = self._first_campaign()
        if campaign is None or campaign.node == self._old:
            return None
        heard_ms = (campaign.get("heard_ms") or {}).get(self._old)
        if heard_ms is None and campaign.get("leader") == self._old:
            heard_ms = campaign.get("silent_ms")
        return None if heard_ms is None else float(heard_ms) / 1000

    def _unheard(self) -> float:
        """Return the time from the old leader's last contact with a quorum until the election; 0 if unknown."""
        for event in [*self._of_old("step-down"), *self._old_leader_events_after()]:
            if event.kind == "step-down" and event.get("cause") == "no quorum" and self._current:
                heard_ms = sorted(float(ms) for ms in (event.get("heard_ms") or {}).values() if ms is not None)
                needed = len(event.get("links") or {}) + 1
                others = needed // 2  # Number of other nodes that form a quorum with the leader.
                if 0 < others <= len(heard_ms):
                    return max(0.0, self._current.at - event.at + heard_ms[others - 1] / 1000)
        return 0.0

    def _first_campaign(self) -> TimelineEvent | None:
        """Return the new leader's first request for votes, or another node's if the new leader has no record."""
        campaigns = [event for event in self._before if event.kind == "campaign" and self._is_lasting(event)]
        campaigns = [event for event in campaigns if event.get("cause") not in ("transfer", "pre-votes")]
        own = [event for event in campaigns if self._current and event.node == self._current.leader]
        return next(iter(own or campaigns), None)

    def _known(self) -> float | None:
        current = self._current
        if current is None:
            return None
        restarted = {event.node for event in self._after if event.kind == "start"}
        others = [at for node, at in current.known.items() if node not in restarted and node != current.leader]
        return max(0.0, max(others) - current.at) if others else None

    # --- selection of events ------------------------------------------------------------------------------------------

    def _story(self, cause: Cause) -> list[TimelineEvent]:
        """Return the events from the first sign of trouble to the old leader's first event after the failover."""
        if cause is Cause.STARTED:
            last_starts = {event.node: at for at, event in enumerate(self._before) if event.kind == "start"}
            first = min(last_starts.values(), default=0)
            before = [event for event in self._before[first:] if event.kind in _OF_A_START]
        else:
            first = next((at for at, event in enumerate(self._before) if self._is_sign(event)), len(self._before))
            before = [event for event in self._before[first:] if self._is_relevant(event)]
        words = {
            event.event.key
            for event in self._old_leader_events_after()
            if event.kind in ("held-up", "step-down", "start")
        }
        restarted: set[str] = set()
        after = []
        for event in self._after:
            if event.kind == "start":
                restarted.add(event.node)
            is_news = event.at <= self._stop_at + AFTER_S and event.node not in restarted
            if event.event.key in words or (is_news and self._is_consequence(event)):
                after.append(event)
        return [*before, *after]

    def _is_sign(self, event: TimelineEvent) -> bool:
        """Return whether an event is a sign that the failover has begun."""
        match event.kind:
            case "peer" if self._last_loss:  # Earlier losses of connections did not end the service.
                return self._is_loss(event, "lost") and event.at >= self._last_loss.at - TOGETHER_S
            case "peer":
                return (self._is_loss(event, "lost") or self._is_loss(event, "dead")) and self._is_lasting(event)
            case "stopping" | "stopped" | "failed" | "transfer" | "start" | "drill":
                return event.node == self._old
            case "held-up":
                return event.node == self._old and float(event.get("lag_ms", 0)) / 1000 == self._stood_still()
            case "step-down":
                return event.node == self._old and event.get("role") == "leader"
            case "health":
                return event.node == self._old and event.get("severity") not in (None, "well")
            case "campaign":
                return self._is_lasting(event)
            case "objection":
                return event.get("peer") == self._old and self._is_lasting(event)
            case _:
                return False

    def _is_relevant(self, event: TimelineEvent) -> bool:
        """Return whether an event between the first sign of trouble and the election belongs to the failover."""
        if event.kind == "peer":
            return self._is_loss(event, "lost") or self._is_loss(event, "dead")
        return self._is_sign(event) if event.kind in ("held-up", "start") else event.kind not in ("snapshot", "members")

    def _is_consequence(self, event: TimelineEvent) -> bool:
        if event.kind == "leader":
            return self._current is not None and event.term == self._current.term
        return event.kind in ("stopped", "failed") and event.node == self._old and not self._of_old("start")

    def _is_loss(self, event: TimelineEvent, state: str) -> bool:
        return event.kind == "peer" and event.get("state") == state and event.get("peer") in self._gone

    def _is_lasting(self, event: TimelineEvent) -> bool:
        """Return whether the node of `event` lost the old leader for good: it did not reconnect to it or follow it
        again, unless the old leader had restarted.
        """
        behind = False
        for later in self._whole_before:
            if later is event:
                behind = True
            elif behind and later.kind == "start" and later.node == self._old:
                return True
            elif behind and later.node == event.node:
                if later.kind == "peer" and later.get("peer") in self._gone and later.get("state") == "connected":
                    return False
                if self._names_old_leader(later):
                    return False
        return True

    def _names_old_leader(self, event: TimelineEvent) -> bool:
        return self._previous is not None and event.kind == "leader" and event.term == self._previous.term

    def _of_old(self, kind: str) -> Sequence[TimelineEvent]:
        return [event for event in self._before if event.node == self._old and event.kind == kind]

    def _as_leader(self, kind: str) -> Sequence[TimelineEvent]:
        return [event for event in self._of_old(kind) if self._had_quorum(event.at)]

    def _had_quorum(self, at: float) -> bool:
        """Events at a leader after it has lost its quorum are not the cause."""
        return self._quorum_loss is None or at < self._quorum_loss.at

    def _campaigns(self, cause: str) -> Sequence[TimelineEvent]:
        return [event for event in self._before if event.kind == "campaign" and event.get("cause") == cause]
