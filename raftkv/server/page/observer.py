"""Collects the state of the cluster and its latest failovers for all open web pages, at most once a second.

The state comes from the members' reports, as for `raftkv doctor`. The failovers come from their *flight records* (files
of recent events), which are merged into one timeline, as for `raftkv why`. The result also lists *absences* of members,
and *exchanges*: repairs of the cluster, such as the replacement of a voter.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from raftkv.diagnosis.doctor.cluster import Answer, Trouble, ask_again_at, assembled
from raftkv.diagnosis.doctor.summary import summary
from raftkv.diagnosis.why import narration
from raftkv.diagnosis.why.as_json import absence_as_json, event_as_json, exchange_as_json, failover_as_json
from raftkv.diagnosis.why.explanation import Cause, Failover
from raftkv.diagnosis.why.incidents import REFUSES, absences, failovers
from raftkv.diagnosis.why.timeline import Record, merge, record_in
from raftkv.errors import RequestError
from raftkv.pb import flight_pb2, paths, report_pb2
from raftkv.raft.types import NodeId
from raftkv.server import Sources
from raftkv.server.page.member_calls import Members, NoAnswer
from raftkv.system.shield import shielded
from raftkv.version import __version__

FRESH_S: Final = 0.9
REPORT_S: Final = 2.0
"""A member counts as silent after this time. With twice `ANSWER_S`, it must stay below `SILENCE_MS` of `parts.js`."""
ANSWER_S: Final = 0.8
"""Time limit for a flight record, for a second report, and for the measured read."""
RECORD_BYTES: Final = 48 * 1024
"""Bytes to read from the end of each flight record, enough for a few hundred events. Explaining a hundred events takes
up to 0.1 s.
"""
EXPLANATIONS_MAX: Final = 12
NOTHING: Final = b'{"failovers":[],"absences":[],"exchanges":[]}'


class FailoverExplanations:
    """Explains the latest failovers from the members' flight records, which are read again only after new events.

    If a member stops answering, the last record read from it is kept, because it helps to explain the failure.
    """

    def __init__(self, members: Members) -> None:
        self._members = members
        self._records: dict[NodeId, Record] = {}
        self._events: dict[NodeId, int] = {}
        self._answering: set[NodeId] = set()
        self._had_quorum = True
        self._told = NOTHING

    async def tell(self, events: Mapping[NodeId, int], *, has_quorum: bool) -> bytes:
        """Return all failovers as JSON. `events` has the number of events that each available member has recorded."""
        changed = [node for node, count in events.items() if self._events.get(node) != count]
        found = await asyncio.gather(*map(self._read, changed))
        read = {node: record for node, record in zip(changed, found, strict=True) if record is not None}
        if read or self._answering != events.keys() or self._had_quorum != has_quorum:
            self._had_quorum = has_quorum
            self._answering = set(events)
            self._records |= read
            self._events |= {node: events[node] for node in read}
            there = self._members.ids  # Skip removed members, because new members might have the same names.
            records = [record for node, record in self._records.items() if node in there]
            current = [record for node, record in self._records.items() if node in events]
            # Use another thread, because even 10 ms on the event loop would delay heartbeats.
            self._told = await asyncio.to_thread(_tell, records, current, has_quorum=has_quorum)
        return self._told

    async def _read(self, member: NodeId) -> Record | None:
        asked_at = time.time()
        request = flight_pb2.RecordRequest(bytes_max=RECORD_BYTES)
        try:
            answer = await self._members.ask(member, paths.FLIGHT_RECORD, request, timeout_s=ANSWER_S)
        except NoAnswer:
            return None
        return record_in(answer, source=answer.name, asked_at=asked_at, answered_at=time.time())


def _tell(records: list[Record], current: list[Record], *, has_quorum: bool) -> bytes:
    """Only the `current` records show whether there is a leader now."""
    timeline = merge(records)
    found = failovers(timeline)
    if len(current) < len(records) and all(one.leader for one in found):
        found += [one for one in failovers(merge(current)) if not one.leader]
    away = absences(timeline, found)
    if not has_quorum:  # The others might serve: a firewall refuses connections just as a dead member's host does.
        here = tuple(sorted(merge(current).nodes))
        found = [_without_death(one, here) for one in found]
        away = [replace(one, how=REFUSES) if one.how == "died" and one.back_at is None else one for one in away]
    told = {
        "failovers": [failover_as_json(one) | {"events": _events(one)} for one in found[-EXPLANATIONS_MAX:]],
        "absences": [absence_as_json(one) for one in away[-EXPLANATIONS_MAX:]],
        "exchanges": [exchange_as_json(one) for one in timeline.events if one.kind in narration.REPAIRS][
            -EXPLANATIONS_MAX:
        ],
    }
    return json.dumps(told, separators=(",", ":")).encode()


def _without_death(failover: Failover, here: tuple[str, ...]) -> Failover:
    is_doubtful = failover.cause is Cause.DIED and not failover.leader and failover.previous not in here
    return replace(failover, cause=Cause.SILENT, minority=here) if is_doubtful else failover


def _events(failover: Failover) -> list[dict[str, Any]]:
    return [event_as_json(event) | {"text": narration.sentence(event)} for event in failover.events]


@dataclass(frozen=True, slots=True)
class View:
    """The state of the cluster at one time.

    Attributes:
        at: time on the event loop's clock.
        cluster: state of all members, in JSON.
        stories: explanations of the last failovers, in JSON. The explanations change only after a member has recorded
            new events, and are then a new object.
    """

    at: float
    cluster: bytes
    stories: bytes


class Observer:
    """Collects the state of the cluster for all open pages."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._members = Members(sources)
        self._stories = FailoverExplanations(self._members)
        self._view: View | None = None
        self._collecting: asyncio.Task[View] | None = None

    async def poll(self) -> View:
        """Return the current state of the cluster, which is collected once for concurrent calls."""
        now = asyncio.get_running_loop().time()
        if self._view is not None and now - self._view.at < FRESH_S:
            return self._view
        task = self._collecting
        if task is None:
            task = self._collecting = asyncio.create_task(self._collect(now), name="raftkv-page")
            task.add_done_callback(self._collected)
        # If one page is closed, other pages might still wait for this task, so it must not be cancelled.
        return await shielded(task)

    def _collected(self, task: asyncio.Task[View]) -> None:
        """Store the result of `_collect`. An error reaches the callers of `poll` through the task."""
        self._collecting = None
        if not task.cancelled() and task.exception() is None:
            self._view = task.result()

    async def _collect(self, now: float) -> View:
        members = self._members.ids
        asking = (self._ask(member, REPORT_S) for member in members)
        read_ms, *found = await asyncio.gather(self._time_a_read(), *asking)
        answers = {node: one for node, one in zip(members, found, strict=True) if isinstance(one, Answer)}
        troubles = {node: one for node, one in zip(members, found, strict=True) if isinstance(one, Trouble)}
        if again_at := ask_again_at(answers.values(), troubles):
            await asyncio.sleep(again_at - time.time())
            again = await asyncio.gather(*(self._ask(member, ANSWER_S) for member in answers))
            answers |= {node: one for node, one in zip(answers, again, strict=True) if isinstance(one, Answer)}
        own_id = self._sources.node.raft.node_id  # In a split brain, the page shows the side of its own node.
        own_first = sorted(answers.values(), key=lambda one: one.report.header.member_id != own_id)
        shown = summary(assembled(own_first, troubles, observer=own_id)) | {
            "by": self._sources.config.name,
            "version": __version__,
            "cluster_id": f"{self._sources.node.cluster_id:x}",
            "clock": time.time(),
            "read_ms": read_ms,
        }
        elsewhere = self._sources.json_urls
        for member in shown["members"]:  # If this node fails, the page in the browser switches to one of these URLs.
            member["client_urls"] = list(elsewhere.get(int(member["id"], 16), member["client_urls"]))
        # `memories` is the summary of a member's flight record.
        events = {node: answer.report.memories.events for node, answer in answers.items()}
        stories = await self._stories.tell(events, has_quorum=shown["has_quorum"])
        return View(now, json.dumps(shown, separators=(",", ":")).encode(), stories)

    async def _ask(self, member: NodeId, timeout_s: float) -> Answer | Trouble:
        """Return a member's report, or the reason and the kind of the failure."""
        asked_at = time.time()
        request = report_pb2.NodeRequest()
        try:
            report = await self._members.ask(member, paths.NODE_REPORT, request, timeout_s=timeout_s)
        except NoAnswer as error:
            return Trouble(str(error), error.hindrance, asked_at)
        return Answer(report=report, asked_at=asked_at, answered_at=time.time())

    async def _time_a_read(self) -> float | None:
        """Measure how long a linearizable read takes; None if the read takes too long."""
        began = time.monotonic()
        with suppress(RequestError):
            await self._sources.node.read(lambda machine: machine.revision, timeout_s=ANSWER_S)
            return round((time.monotonic() - began) * 1000, 3)
        return None


def event(name: str, data: bytes) -> bytes:
    """Format a server-sent event (HTML standard)."""
    return b"event: %s\ndata: %s\n\n" % (name.encode(), data)
