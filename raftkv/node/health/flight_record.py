"""The flight record contains a node's elections and failures, with evidence of their causes. Each event is a JSON
object on a line of its own, and `storage.FlightFile` stores the lines.

    Node ── decisions of the core, state of the peers, delays of the loop ──► FlightRecord ──► lines

Every event has `seq` (without gaps, also across runs), `run` (the incarnation: the number of the node's starts), `at`
(seconds since 1970 on this node's clock), `up` (seconds since the start of this run, on a monotonic clock), `kind`, and
`term` (the node's). All other fields of an event depend on its `kind`. Events identify members by name. Readers must
ignore kinds and fields that they do not know.

    start        version, pid, incarnation, last_index, applied_index, members; previous: how the previous run ended
    stopping     the node was asked to stop
    stopped      the node has stopped normally
    failed       error: the node stops because of this error
    campaign     the node requests votes or pre-votes for for_term: cause, previous leader, silent_ms; evidence
    answer       the node answered a vote request: candidate, for_term, granted, or refusal with details
    counted      the node received a vote: voter, for_term, granted
    leader       leader, role: the node knows the leader of `term`
    no-leader    the node knows no leader
    step-down    the node was a leader or candidate and became a follower: role, cause, by, later_term; evidence
    resigned     leader: the leader announced that it steps down
    transfer     begun or given-up: target
    placement    target, reason: the leader begins a transfer because another voter would lead better
    tie-break    asked, won, lost, unreachable (reason) or impossible (reason): half, for_term; record: [term, half] if
                 lost. Without half and for_term, `unreachable` means that the record could not be read before an
                 election. The tie-breaker is a record outside the cluster (`raftkv.raft.tie_breaker`)
    peer         peer: state connected, lost (reason) or dead (reason); heard_ms: since its last message
    held-up      the event loop was stalled: lag_ms; is_outage: for long, and the node is still the leader
    snapshot     state sent, failed or installed: peer, index
    members      voters, learners, outgoing_voters: the membership in effect
    named        member, name: earlier events identify this member by its ID, because its name was not known yet
    voters       promoted, demoted, gone_s: the leader has changed the voters by itself
    rebuild      reason: the member returned as a new member without data, and copies the data from the others
    health       severity, reasons: the node's health has changed
    drill        fault, state begun or over: a fault was injected on purpose
    objection    peer: this node and a quorum replace their leader because of its slow link
    reach        cut_off: whether the node cannot reach the cluster
    backup       bytes: a client read the whole state

The evidence consists of four fields. `links` contains "up" for each connected peer, and the reason for each peer that
is not connected. `heard_ms` contains the time since the last message of each peer. `loop_lag_ms` is the largest delay
of a tick within the last second. `fsync_ms` is the time that the log sync in progress has taken so far, or null.

If the same event repeats for hours, it is recorded less and less often. For example, a node without a connection to the
other nodes campaigns again and again. `again` is the number of repetitions since the event was last recorded.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from raftkv.raft import Message, Raft, RoleName, SoftState
from raftkv.raft.trace import (
    Campaigned,
    LeaderResigned,
    Obstacle,
    Refusal,
    SteppedDown,
    TieBreakAnswered,
    TieBreakAsked,
    TieRemains,
    TraceEvent,
    TransferBegun,
    TransferGivenUp,
    VoteAnswered,
    VoteCounted,
)
from raftkv.raft.types import NO_NODE, Membership, NodeId
from raftkv.version import __version__

HELD_UP_S = 0.15
"""Minimum delay of the event loop that is recorded: half of the shortest useful election timeout."""
OUTAGE_S = 2.5
"""A leader that stalls for this long has caused an outage, even if it keeps its term. Clients wait out shorter stalls."""
TEXT_CHARACTERS_MAX = 500
BURST = 3
"""Number of repetitions of an event that are all recorded. Later ones are recorded less and less often."""
QUIET_S = 3.0
"""If an event has not occurred for this number of seconds, the count of its repetitions begins at zero again."""
PAUSE_MAX_S = 600.0
REPEATS_MAX = 256
LAG_WINDOW_S = 1.0
CRASHES_WINDOW_S = 300.0
EVERYTHING = 2**62
RECORD_KIND = "record"
_VOLATILE = frozenset(
    {"silent_ms", "heard_ms", "links", "loop_lag_ms", "fsync_ms", "lag_ms", "own_last", "candidate_last"}
)
"""These fields are ignored when an event is compared with earlier events to detect a repetition."""
_BACKUP = b'"kind":"backup"'
_AFTER_CRASH = re.compile(rb'"previous":\{"ended":"(?!stopped")')


class FlightPort(Protocol):
    """Stores the lines of a flight record. `append` never waits for the disk."""

    def append(self, line: bytes) -> None: ...

    def lines(self, bytes_max: int) -> list[bytes]: ...


class Memory:
    """Keeps the newest lines of the flight record only in memory, for a node that writes no file."""

    def __init__(self) -> None:
        self._lines: deque[bytes] = deque(maxlen=1000)

    def append(self, line: bytes) -> None:
        self._lines.append(line)

    def lines(self, bytes_max: int) -> list[bytes]:
        return list(self._lines)


@dataclass(slots=True)
class _Repeat:
    seen_at: float
    count: int = 1
    again: int = 0
    pause_s: float = 1.0
    next_at: float = 0.0


def head_of(*, name: str, member_id: NodeId, cluster_id: int) -> bytes:
    """The first line of a flight record, with the node's identity."""
    return _encoded({"kind": RECORD_KIND, "name": name, "member_id": f"{member_id:x}", "cluster_id": f"{cluster_id:x}"})


class FlightRecord:
    """Writes the events of one node to its flight record, one event per line. Use this class only on the event loop.

    Args:
        port: storage for the lines.
        earlier: lines of earlier runs, oldest first.
        run: the node's incarnation, which grows at each start.
        wall: returns the time in seconds since 1970.
        clock: returns the time of a monotonic clock, in seconds.
    """

    def __init__(
        self,
        port: FlightPort | None = None,
        *,
        earlier: Sequence[bytes] = (),
        run: int = 0,
        wall: Callable[[], float] = time.time,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._port = port if port is not None else Memory()
        self._run = run
        self._wall = wall
        self._clock = clock
        self._began = clock()
        self._previous = _last_event(earlier)
        self._seq = int(self._previous.get("seq", 0))
        self._names: dict[NodeId, str] = {}
        self._unnamed: set[NodeId] = set()
        self._repeats: dict[str, _Repeat] = {}
        self._received_at: dict[NodeId, float] = {}
        self._lags: deque[tuple[float, float]] = deque()
        self._links: Callable[[], Mapping[NodeId, str | None]] = dict
        self._sync_since: Callable[[], float | None] = lambda: None
        self._membership: Membership | None = None
        self._has_failed = False
        self._led = (NO_NODE, 0)
        self._objects = False
        """Whether this node has called `objected` since it last had a leader."""
        self.leader_since = 0.0
        """Time at which this node learned of the current leader, or continued to lead after an outage; 0 if there is none."""
        self.failover_at = self.failover_s = 0.0
        """Time of the last change of the leader (0 if there was none), and the seconds without a leader before it."""
        self._last_leader = NO_NODE
        self.since = next((at for line in earlier if (at := _time_of(line))), wall())
        """Time of the oldest event that the flight record still contains."""
        self.backup_at = next((_time_of(line) for line in reversed(earlier) if _BACKUP in line), 0.0)
        """Time at which a client last downloaded a backup of the data; 0 if the flight record contains no backup."""
        self._crashes_at = [_time_of(line) for line in earlier if _AFTER_CRASH.search(line)]
        if self._previous and self._previous.get("kind") != "stopped":
            self._crashes_at.append(wall())

    @property
    def recent_crashes(self) -> int:
        """Number of starts within `CRASHES_WINDOW_S` that did not follow a normal stop."""
        now = self._wall()
        return sum(0 <= now - at < CRASHES_WINDOW_S for at in self._crashes_at)

    @property
    def events(self) -> int:
        """Total number of events that were recorded since the flight record was created."""
        return self._seq

    def observe(
        self,
        raft: Raft,
        *,
        tick_s: float,
        name_of: Callable[[NodeId], str],
        tie_breaker_trouble: Callable[[], str] = str,
    ) -> None:
        """Set the Raft core whose events are recorded. `tie_breaker_trouble` returns why the tie-breaker's record
        cannot be read, or an empty string.
        """
        self._raft = raft
        self._tick_ms = tick_s * 1000
        self._ask_name = name_of
        self._tie_breaker_trouble = tie_breaker_trouble
        self._membership = raft.membership

    def attach(
        self, *, links: Callable[[], Mapping[NodeId, str | None]], sync_since: Callable[[], float | None]
    ) -> None:
        """Set the sources of evidence. `links` returns the state of each connection to a peer, None if it works.
        `sync_since` returns the start time of the log sync in progress.
        """
        self._links = links
        self._sync_since = sync_since

    def lines(self, bytes_max: int) -> tuple[list[bytes], bool]:
        """Return the newest lines within `bytes_max`, oldest first, and whether older ones were left out."""
        lines = self._port.lines(bytes_max)
        return lines, len(self._port.lines(EVERYTHING)) > len(lines)

    # Start and stop ---------------------------------------------------------------------------------------------------

    def started(self) -> None:
        raft = self._raft
        self._write(
            "start",
            version=__version__,
            pid=os.getpid(),
            last_index=raft.last_index,
            applied_index=raft.applied_index,
            previous=self._how_it_ended(),
            **self._members(raft.membership),
        )

    def stopping(self) -> None:
        """Record that the node was asked to stop."""
        if not self._has_failed:
            self._write("stopping")

    def stopped(self) -> None:
        """Record that the node has stopped normally."""
        if not self._has_failed:
            self._write("stopped")

    def failed(self, error: BaseException) -> None:
        self._has_failed = True
        self._write("failed", error=f"{type(error).__name__}: {error}"[:TEXT_CHARACTERS_MAX])

    def _how_it_ended(self) -> dict[str, Any] | None:
        """Return how the node's previous process ended; None if none is recorded."""
        last = self._previous
        if not last:
            return None
        ends = {"stopped": "stopped", "failed": "failed"}
        return {
            "ended": ends.get(str(last.get("kind")), "without a stop"),
            "at": last.get("at"),
            "run": last.get("run"),
        }

    # Observations of the node -----------------------------------------------------------------------------------------

    def received(self, messages: Sequence[Message]) -> None:
        if messages:
            self._received_at[messages[0].sender] = self._clock()

    def peer_connected(self, node: NodeId) -> None:
        self._record("peer", peer=self._name_of(node), state="connected")

    def peer_lost(self, node: NodeId, reason: str) -> None:
        self._record(
            "peer",
            peer=self._name_of(node),
            state="lost",
            reason=reason[:TEXT_CHARACTERS_MAX],
            heard_ms=self._heard_ms(node),
        )

    def peer_dead(self, node: NodeId, reason: str) -> None:
        self._record("peer", peer=self._name_of(node), state="dead", reason=reason, heard_ms=self._heard_ms(node))

    def ticked(self, lag_s: float) -> None:
        """Record how late a tick was, which shows whether the event loop was stalled."""
        now = self._clock()
        if self._lags and self._lags[0][0] < now - LAG_WINDOW_S:
            self._lags.popleft()
        if lag_s > self._tick_ms / 1000:
            self._lags.append((now, lag_s))
        if lag_s >= OUTAGE_S and self._raft.role is RoleName.LEADER:
            self.leader_since = self._wall()
            self._write("held-up", lag_ms=_ms(lag_s), is_outage=True)
        elif lag_s >= HELD_UP_S:
            self._record("held-up", lag_ms=_ms(lag_s))

    def snapshot(self, state: str, *, peer: NodeId = NO_NODE, index: int, reason: str = "") -> None:
        """Record a snapshot whose `state` is `sent`, `failed` or `installed`."""
        self._record(
            "snapshot", state=state, index=index, peer=self._name_of(peer) if peer else "", reason=reason or None
        )

    def backed_up(self, size: int) -> None:
        """Record that a client has made a backup by reading the whole state."""
        self.backup_at = self._wall()
        self._record("backup", bytes=size)

    def objected(self, leader: NodeId) -> None:
        """Record that this node and a quorum replace their leader because of its link."""
        self._objects = True
        self._record("objection", peer=self._name_of(leader))

    def note(self, kind: str, **fields: Any) -> None:
        """Record an event of a kind for which this class has no method. Fields that are None are left out."""
        self._record(kind, **fields)

    # Decisions of the core --------------------------------------------------------------------------------------------

    def record_trace(self, trace: Sequence[TraceEvent]) -> None:
        for notice in trace:
            self._notice(notice)
        membership = self._raft.membership
        if membership is not self._membership:  # Comparing identities is fast, and this code runs for every `Ready`.
            before, self._membership = self._membership, membership
            if membership != before:
                self._record("members", **self._members(membership))

    def leader_changed(self, state: SoftState) -> None:
        if self._led != (state.leader, state.term):
            self._led = (state.leader, state.term)
            self.leader_since = self._wall() if state.leader != NO_NODE else 0.0
            if state.leader != NO_NODE:
                self._record_failover(state.leader)
        if state.leader != NO_NODE:
            self._objects = False
            self._record("leader", leader=self._name_of(state.leader), role=state.role.value)
        elif state.role is RoleName.FOLLOWER:  # In any other role, the node has already recorded a campaign.
            self._record("no-leader")

    def _record_failover(self, leader: NodeId) -> None:
        """Record how long this node was without a leader, from the previous leader's last message."""
        if self._last_leader not in (NO_NODE, leader) and self._last_leader in self._received_at:
            self.failover_at = self._wall()
            self.failover_s = self._clock() - self._received_at[self._last_leader]
        self._last_leader = leader

    def _notice(self, notice: TraceEvent) -> None:
        match notice:
            case Campaigned():
                self._record(
                    "campaign",
                    for_term=notice.term,
                    pre_vote=notice.is_pre_vote,
                    cause=notice.cause.value,
                    objects=self._objects or None,
                    leader=self._name_or_none(notice.leader),
                    silent_ms=round(notice.silent_ticks * self._tick_ms),
                    **(self._evidence() if notice.is_pre_vote else {}),
                )
            case VoteAnswered():
                self._record(
                    "answer",
                    candidate=self._name_of(notice.candidate),
                    for_term=notice.term,
                    pre_vote=notice.is_pre_vote,
                    granted=notice.refusal is None,
                    **self._objection(notice),
                )
            case VoteCounted(voter, term, is_pre_vote, is_granted):
                self._record(
                    "counted", voter=self._name_of(voter), for_term=term, pre_vote=is_pre_vote, granted=is_granted
                )
            case SteppedDown():
                self._record(
                    "step-down",
                    role=notice.role,
                    from_term=notice.term,
                    cause=notice.cause.value,
                    by=self._name_or_none(notice.by),
                    later_term=notice.later_term if notice.later_term > notice.term else None,
                    **(self._evidence() if notice.role == RoleName.LEADER.value else {}),
                )
            case LeaderResigned(leader):
                self._record("resigned", leader=self._name_of(leader))
            case TransferBegun(target):
                self._record("transfer", state="begun", target=self._name_of(target))
            case TransferGivenUp(target):
                self._record("transfer", state="given-up", target=self._name_of(target))
            case TieBreakAsked(term, half):
                self._record("tie-break", state="asked", for_term=term, half=self._names_of(half))
            case TieBreakAnswered():
                self._tie_break_answered(notice)
            case TieRemains(Obstacle.UNREADABLE):
                if reason := self._tie_breaker_reason():
                    self._record("tie-break", state="unreachable", reason=reason)
            case TieRemains(obstacle):
                self._record("tie-break", state="impossible", reason=obstacle.value)

    def _tie_break_answered(self, notice: TieBreakAnswered) -> None:
        record = notice.record
        state = "won" if notice.is_won else "unreachable" if record is None else "lost"
        found = [record.term, self._names_of(record.half)] if record is not None and state == "lost" else None
        reason = self._tie_breaker_reason() if state == "unreachable" else None
        half = self._names_of(notice.half)
        self._record("tie-break", state=state, for_term=notice.term, half=half, record=found, reason=reason)

    def _tie_breaker_reason(self) -> str | None:
        return self._tie_breaker_trouble()[:TEXT_CHARACTERS_MAX] or None

    def _objection(self, notice: VoteAnswered) -> dict[str, Any]:
        match notice.refusal:
            case None:
                return {}
            case Refusal.HAS_LEADER:
                details: dict[str, Any] = {
                    "leader": self._name_or_none(notice.leader),
                    "silent_ms": round(notice.silent_ticks * self._tick_ms),
                }
            case Refusal.VOTED:
                details = {"vote": self._name_or_none(notice.vote), "leader": self._name_or_none(notice.leader)}
            case Refusal.LOG_BEHIND:
                details = {"candidate_last": list(notice.candidate_last), "own_last": list(notice.own_last)}
            case _:
                details = {}
        return {"refusal": notice.refusal.value, **details}

    # Names and evidence -----------------------------------------------------------------------------------------------

    def _evidence(self) -> dict[str, Any]:
        since = self._sync_since()
        return {
            "links": {self._name_of(node): "up" if why is None else why for node, why in sorted(self._links().items())},
            "heard_ms": {self._name_of(node): self._heard_ms(node) for node in sorted(self._received_at)},
            "loop_lag_ms": _ms(max((lag for _, lag in self._lags), default=0.0)),
            "fsync_ms": None if since is None else _ms(self._clock() - since),
        }

    def _heard_ms(self, node: NodeId) -> int | None:
        received = self._received_at.get(node)
        return None if received is None else _ms(self._clock() - received)

    def _members(self, membership: Membership) -> dict[str, Any]:
        groups = {
            "voters": membership.voters,
            "learners": membership.learners,
            "outgoing_voters": membership.outgoing_voters,
        }
        return {name: self._names_of(group) for name, group in groups.items() if group}

    def _name_of(self, node: NodeId) -> str:
        """A member's name, even if the member was removed."""
        name = self._ask_name(node)
        if name != f"{node:x}":
            self._names[node] = name
            if node in self._unnamed:
                self._unnamed.remove(node)
                self._write("named", member=f"{node:x}", name=name)
        elif node not in self._names:
            self._unnamed.add(node)
        return self._names.get(node, name)

    def _names_of(self, nodes: Iterable[NodeId]) -> list[str]:
        return [self._name_of(node) for node in sorted(nodes)]

    def _name_or_none(self, node: NodeId) -> str | None:
        return self._name_of(node) if node else None

    # Lines ------------------------------------------------------------------------------------------------------------

    def _record(self, kind: str, **fields: Any) -> None:
        """Write an event, unless it repeats too often."""
        again = self._times_again(kind, fields)
        if again is not None:
            self._write(kind, **fields, again=again or None)

    def _write(self, kind: str, **fields: Any) -> None:
        self._seq += 1
        event = {
            "seq": self._seq,
            "run": self._run,
            "at": round(self._wall(), 4),
            "up": round(self._clock() - self._began, 4),
            "kind": kind,
            "term": self._raft.term,
        }
        event |= {name: value for name, value in fields.items() if value is not None}
        self._port.append(_encoded(event))

    def _times_again(self, kind: str, fields: Mapping[str, Any]) -> int | None:
        """Count an occurrence of an event. Returns None if it should not be written, and otherwise the number of
        repetitions that were skipped since the event was last written.
        """
        now = self._clock()
        key = _encoded({"": kind, **{n: v for n, v in fields.items() if n not in _VOLATILE}}).decode()
        repeat = self._repeats.pop(key, None)
        if repeat is None or now - repeat.seen_at > QUIET_S:
            self._repeats[key] = _Repeat(now)
            if len(self._repeats) > REPEATS_MAX:
                del self._repeats[next(iter(self._repeats))]
            return 0
        self._repeats[key] = repeat  # The dictionary is sorted by the time of the last repetition.
        repeat.seen_at = now
        repeat.count += 1
        if repeat.count > BURST and now < repeat.next_at:
            repeat.again += 1
            return None
        if repeat.count >= BURST:
            repeat.next_at = now + repeat.pause_s
            repeat.pause_s = min(2 * repeat.pause_s, PAUSE_MAX_S)
        again, repeat.again = repeat.again, 0
        return again


def _last_event(lines: Sequence[bytes]) -> dict[str, Any]:
    """Return the last event that an earlier process has completely written; empty if there is none."""
    for line in reversed(lines):
        try:
            event = json.loads(line)
        except ValueError:
            continue  # A crash has interrupted the write of this line, so it is not complete.
        if isinstance(event, dict) and isinstance(event.get("seq"), int):
            return event
    return {}


def _time_of(line: bytes) -> float:
    """The time of an event; 0 if the line is not an event."""
    try:
        event = json.loads(line)
    except ValueError:
        return 0.0
    at = event.get("at") if isinstance(event, dict) else None
    return float(at) if isinstance(at, int | float) else 0.0


def _ms(seconds: float) -> int:
    return round(seconds * 1000)


def _encoded(event: Mapping[str, Any]) -> bytes:
    return json.dumps(event, separators=(",", ":"), default=str).encode()
