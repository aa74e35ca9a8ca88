"""Merges the flight records of several nodes into one timeline that agrees with the order of all messages.

A flight record is a node's log of elections and failures (`raftkv.node.health.flight_record`).

Clocks can differ by more than a failover takes, so they cannot decide the order of events. Three facts are certain:
the events of one node are in their recorded order; a vote is requested, then granted, then counted; and other nodes
follow a leader only after its election.

Votes also limit the difference between two clocks. If A requests a vote at 10.0 s and receives it at 10.2 s by its own
clock, and B grants it at 15.0 s by B's clock, then B's clock is 4.8 to 5.0 s ahead. The program that collects the
records measures such ranges, too. Each of B's events is corrected with the range that was measured closest in time:
unless the range includes zero, its midpoint is subtracted. The timeline reports this offset. If a corrected time still
contradicts the order of the messages, the event is placed by that order and marked with `contradicts`.
"""

from __future__ import annotations

import json
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from itertools import pairwise
from operator import attrgetter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftkv.pb.flight_pb2 import RecordResponse

CONTRADICTION_S = 0.0005
"""An event is marked as contradictory if its time is this much earlier than that of an event placed before it."""
NEIGHBOURS = 8
"""Number of measurements on each side of a time that `_nearest` compares."""
_at = attrgetter("at")
READER = ""
"""Measurements of clock differences use this empty name for the program that collects the flight records."""


@dataclass(frozen=True, slots=True)
class Event:
    """One event, at the time `at` by its node's clock. `raftkv.node.health.flight_record` describes the fields."""

    node: str
    run: int
    seq: int
    at: float
    kind: str
    term: int
    fields: Mapping[str, Any]

    def get(self, name: str, default: Any = None) -> Any:
        return self.fields.get(name, default)

    @property
    def key(self) -> tuple[str, int, int]:
        return (self.node, self.run, self.seq)


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Minimum and maximum difference between two clocks in seconds."""

    at: float
    low: float
    high: float

    @property
    def middle(self) -> float:
        """Estimate of the difference between two clocks. The estimate is 0 if both clocks might show the same time."""
        return 0.0 if self.low <= 0.0 <= self.high else (self.low + self.high) / 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """The flight record of one node.

    Attributes:
        node: the node's name.
        source: endpoint or directory from which the record was read.
        events: the events in the order in which the node recorded them.
        unreadable_count: number of lines that were cut in a crash or damaged on disk.
        missing_count: number of events that are missing between the existing ones.
        is_cut: whether the node has older events, which it did not send.
        reader: possible difference to the clock of the program that collects the records; None if the record was read
            from disk.
    """

    node: str
    source: str
    events: tuple[Event, ...]
    member_id: str = ""
    cluster_id: str = ""
    unreadable_count: int = 0
    missing_count: int = 0
    is_cut: bool = False
    reader: Bounds | None = None


@dataclass(frozen=True, slots=True)
class TimelineEvent:
    """An event in the timeline. `at` is its corrected time, and `contradicts` is True if that time is out of order."""

    event: Event
    at: float
    contradicts: bool = False

    @property
    def node(self) -> str:
        return self.event.node

    @property
    def kind(self) -> str:
        return self.event.kind

    @property
    def term(self) -> int:
        return self.event.term

    def get(self, name: str, default: Any = None) -> Any:
        return self.event.fields.get(name, default)


@dataclass(frozen=True, slots=True)
class Timeline:
    """The events of all nodes, in the order in which they happened. If the nodes' clocks differ, `ahead_s` tells by how
    many seconds each clock is ahead of the clock of `reference`.
    """

    events: tuple[TimelineEvent, ...]
    nodes: tuple[str, ...]
    ahead_s: Mapping[str, float] = field(default_factory=dict)
    reference: str = ""
    """If the nodes' clocks differ, all times in the timeline are those of this node's clock."""


def record_in(response: RecordResponse, *, source: str, asked_at: float, answered_at: float) -> Record:
    """Parse the flight record that a node has sent. `asked_at` and `answered_at` are the caller's times before and
    after the request, and give bounds for the offset of the node's clock.
    """
    bounds = Bounds(at=response.clock, low=response.clock - answered_at, high=response.clock - asked_at)
    return parse_record(response.lines, source=source, node=response.name, is_cut=response.is_cut, reader=bounds)


def parse_record(
    lines: Iterable[bytes], *, source: str, node: str = "", is_cut: bool = False, reader: Bounds | None = None
) -> Record:
    """Parse the lines of a flight record. Incomplete lines are counted and skipped. The first line of each segment of a
    flight record identifies the node.
    """
    events: dict[tuple[int, int], Event] = {}
    unreadable = 0
    head: dict[str, Any] = {}
    for line in lines:
        fields = _parse(line)
        if fields is None:
            unreadable += bool(line.strip(b"\0 "))
        elif fields.get("kind") == "record":
            head = fields
        else:
            run, seq = fields.pop("run"), fields.pop("seq")
            at, kind, term = fields.pop("at"), fields.pop("kind"), fields.pop("term")
            events[run, seq] = Event("", run, seq, at, kind, term, fields)
    name = node or str(head.get("name") or source)
    ordered = tuple(replace(events[key], node=name) for key in sorted(events))
    numbers = [event.seq for event in ordered]
    return Record(
        node=name,
        source=source,
        events=ordered,
        member_id=str(head.get("member_id", "")),
        cluster_id=str(head.get("cluster_id", "")),
        unreadable_count=unreadable,
        missing_count=sum(max(0, after - before - 1) for before, after in pairwise(numbers)),
        is_cut=is_cut,
        reader=reader,
    )


def _parse(line: bytes) -> dict[str, Any] | None:
    try:
        fields = json.loads(line)
    except ValueError:
        return None
    if not isinstance(fields, dict):
        return None
    if fields.get("kind") == "record":
        return fields
    numbers = all(isinstance(fields.get(name), int) for name in ("run", "seq", "term"))
    whole = numbers and isinstance(fields.get("at"), int | float) and isinstance(fields.get("kind"), str)
    return fields if whole else None


def merge(records: Sequence[Record]) -> Timeline:
    """Merge the flight records of different nodes into one timeline."""
    records = _with_names(records)
    bounds = _clock_bounds(records)
    reference, corrections = _corrections(records, bounds)
    placed = {
        event.key: TimelineEvent(event, event.at - _correction(corrections.get(record.node, ()), event.at))
        for record in records
        for event in record.events
    }
    ahead = {}
    for node, samples in corrections.items():
        newest = max(samples, key=lambda sample: sample.at)
        if newest.middle:
            ahead[node] = newest.middle
    return Timeline(
        _ordered(records, placed), tuple(sorted(r.node for r in records)), ahead, reference if ahead else ""
    )


def _with_names(records: Sequence[Record]) -> list[Record]:
    """Replace member IDs by names. An event contains an ID if it was recorded before the name was known."""
    named_later = (event for record in records for event in record.events if event.kind == "named")
    names = {str(event.get("member")): str(event.get("name")) for event in named_later}
    names |= {record.member_id: record.node for record in records if record.member_id}

    def named(value: Any) -> Any:
        if isinstance(value, str):
            return names.get(value, value)
        if isinstance(value, list):
            return [named(part) for part in value]
        if isinstance(value, dict):
            return {names.get(key, key): part for key, part in value.items()}
        return value

    return [
        replace(
            record,
            events=tuple(
                replace(event, fields={key: named(value) for key, value in event.fields.items()})
                for event in record.events
            ),
        )
        for record in records
    ]


# --- order of events --------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Exchange:
    """The recorded events of one request for a vote or a pre-vote between two nodes."""

    asked: list[Event] = field(default_factory=list)
    answered: list[Event] = field(default_factory=list)
    counted: list[Event] = field(default_factory=list)


def _exchanges(records: Sequence[Record]) -> dict[tuple[str, str], list[_Exchange]]:
    """Group all requests for votes, and the answers to these requests, by candidate and voter."""
    asked: dict[tuple[str, int, bool], list[Event]] = defaultdict(list)
    found: dict[tuple[str, str, int, bool], _Exchange] = defaultdict(_Exchange)
    for event in (event for record in records for event in record.events):
        election = (event.get("for_term"), bool(event.get("pre_vote")))
        match event.kind:
            case "campaign":
                asked[event.node, *election].append(event)
            case "answer":
                found[event.get("candidate"), event.node, *election].answered.append(event)
            case "counted":
                found[event.node, event.get("voter"), *election].counted.append(event)
    pairs: dict[tuple[str, str], list[_Exchange]] = defaultdict(list)
    for (candidate, voter, term, is_pre_vote), exchange in found.items():
        exchange.asked = asked.get((candidate, term, is_pre_vote), [])
        pairs[candidate, voter].append(exchange)
    return pairs


def _edges(records: Sequence[Record]) -> dict[tuple[str, int, int], list[tuple[str, int, int]]]:
    """For each event, return the events that certainly happened later on other nodes, as proved by votes and elections."""
    after: dict[tuple[str, int, int], list[tuple[str, int, int]]] = defaultdict(list)
    for exchanges in _exchanges(records).values():
        for exchange in exchanges:
            if exchange.asked and exchange.answered:
                after[exchange.asked[0].key].append(exchange.answered[0].key)
            if exchange.answered and exchange.counted:
                after[exchange.answered[0].key].append(exchange.counted[0].key)
    leads: dict[int, Event] = {}
    events = [event for record in records for event in record.events]
    for event in events:
        if event.kind == "leader" and event.get("role") == "leader":
            leads.setdefault(event.term, event)
    for event in events:
        first = leads.get(event.term)
        if event.kind == "leader" and first is not None and event.node != first.node:
            after[first.key].append(event.key)
    return after


def _ordered(
    records: Sequence[Record], placed: Mapping[tuple[str, int, int], TimelineEvent]
) -> tuple[TimelineEvent, ...]:
    """Sort events by time. If messages between nodes prove another order, use the proven order."""
    after = _edges(records)
    for record in records:
        for event, following in pairwise(record.events):
            after[event.key].append(following.key)
    waiting = dict.fromkeys(placed, 0)
    for targets in after.values():
        for target in targets:
            waiting[target] += 1
    heap: list[tuple[float, tuple[str, int, int]]] = []
    for key, count in waiting.items():
        if count == 0:
            heappush(heap, (placed[key].at, key))
    ordered: list[TimelineEvent] = []
    newest = float("-inf")
    while waiting:
        # If messages contradict each other, for example after a data directory was restored, sort by time.
        if not heap:
            key = min(waiting, key=lambda key: (placed[key].at, key))
            heappush(heap, (placed[key].at, key))
        _, key = heappop(heap)
        if key not in waiting:
            continue
        del waiting[key]
        one = placed[key]
        ordered.append(replace(one, contradicts=True) if one.at < newest - CONTRADICTION_S else one)
        newest = max(newest, one.at)
        for target in after.get(key, ()):
            if target in waiting:
                waiting[target] -= 1
                if waiting[target] == 0:
                    heappush(heap, (placed[target].at, target))
    return tuple(ordered)


# --- clocks -----------------------------------------------------------------------------------------------------------


def _clock_bounds(records: Sequence[Record]) -> dict[tuple[str, str], list[Bounds]]:
    """For each pair of nodes (a, b), return measurements of how far b's clock is ahead, sorted by b's time."""
    bounds: dict[tuple[str, str], list[Bounds]] = defaultdict(list)
    for (candidate, voter), exchanges in _exchanges(records).items():
        for exchange in exchanges:
            if [len(exchange.asked), len(exchange.answered), len(exchange.counted)] != [1, 1, 1]:
                continue  # After repeated requests for votes, it is unknown which request an answer belongs to.
            asked, answered, counted = exchange.asked[0].at, exchange.answered[0].at, exchange.counted[0].at
            if asked <= counted:  # Ignore these times if the candidate's clock was set back before it counted the vote.
                bounds[candidate, voter].append(Bounds(at=answered, low=answered - counted, high=answered - asked))
                bounds[voter, candidate].append(Bounds(at=asked, low=asked - answered, high=counted - answered))
    for record in records:
        if record.reader is not None:
            low, high = record.reader.low, record.reader.high
            bounds[READER, record.node].append(record.reader)
            bounds[record.node, READER].append(Bounds(at=record.reader.at, low=-high, high=-low))
    return {pair: sorted(samples, key=_at) for pair, samples in bounds.items()}


def _correction(samples: Sequence[Bounds], at: float) -> float:
    return _nearest(samples, at).middle if samples else 0.0


def _corrections(
    records: Sequence[Record], bounds: Mapping[tuple[str, str], Sequence[Bounds]]
) -> tuple[str, dict[str, list[Bounds]]]:
    """Choose as the reference the node whose clock agrees with the most other clocks. Return its name, and measurements
    of how far each other node's clock is ahead of it.
    """
    nodes = sorted(record.node for record in records)
    if not nodes:
        return "", {}
    against = {
        node: {other: _against(node, other, bounds, nodes) for other in nodes if other != node} for node in nodes
    }
    disagreement = {
        node: sum(any(sample.middle for sample in samples) for samples in others.values())
        for node, others in against.items()
    }
    reference = min(nodes, key=lambda node: (disagreement[node], node))
    return reference, {other: samples for other, samples in against[reference].items() if samples}


def _against(
    reference: str, node: str, bounds: Mapping[tuple[str, str], Sequence[Bounds]], nodes: Sequence[str]
) -> list[Bounds]:
    """Return the bounds of the difference between two clocks, measured directly or through a third node."""
    samples = list(bounds.get((reference, node), ()))
    for third in (READER, *nodes):
        near = bounds.get((reference, third), ())
        for one in bounds.get((third, node), ()) if near else ():
            other = _nearest(near, one.at)
            samples.append(Bounds(at=one.at, low=one.low + other.low, high=one.high + other.high))
    return sorted(samples, key=_at)


def _nearest(samples: Sequence[Bounds], at: float) -> Bounds:
    """Return the measurement taken closest to the time `at`. Distances are rounded to 0.1 s, and in a tie the
    measurement with the narrowest bounds wins.
    """
    position = bisect_left(samples, at, key=_at)
    around = samples[max(0, position - NEIGHBOURS) : position + NEIGHBOURS]
    return min(around, key=lambda sample: (round(abs(sample.at - at), 1), sample.high - sample.low))
