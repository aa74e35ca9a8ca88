"""Prints the failovers and the absences of members that `raftkv why` has found, as sentences, JSON, a table or fields.

A *flight record* is a node's log of elections and failures. The `Timeline` merges the events of all records, each
`TimelineEvent` at its corrected time (`raftkv.diagnosis.why.timeline`). An event that `contradicts` the order of the others is
marked with `~`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import click

from raftkv import wording
from raftkv.cli.exits import unsupported_format
from raftkv.cli.goformat import quote
from raftkv.cli.printers.table import draw
from raftkv.diagnosis.why import narration
from raftkv.diagnosis.why.as_json import (
    absence_as_json,
    event_as_json,
    exchange_as_json,
    failover_as_json,
    milliseconds,
)
from raftkv.diagnosis.why.explanation import Failover
from raftkv.diagnosis.why.incidents import Absence
from raftkv.diagnosis.why.timeline import Record, Timeline, TimelineEvent

HEADINGS = ("BEGAN", "CAUSE", "FROM", "TO", "TERM", "OUTAGE")


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """Everything that `raftkv why` prints.

    Attributes:
        records: the flight records that were read.
        silent: members without a flight record, by name or address, and the reason for each.
        failovers, absences: failovers and absences of members in the requested period, oldest first.
        exchanges: replacements of voters by the leader in the same period.
        left_out: number of earlier failovers that are not shown.
        events: all events in the period, if the user has requested them.
    """

    timeline: Timeline
    records: Sequence[Record]
    silent: Mapping[str, str]
    failovers: Sequence[Failover]
    absences: Sequence[Absence]
    exchanges: Sequence[TimelineEvent] = ()
    left_out: int = 0
    events: Sequence[TimelineEvent] | None = None


def printer(write_out: str) -> Callable[[Report], None]:
    """Return the function that prints a report in a format.

    Raises:
        Failure: the format is not supported.
    """
    formats = {"simple": _simple, "json": _json, "table": _table, "fields": _fields}
    if write_out not in formats:
        raise unsupported_format(write_out)
    lines = formats[write_out]

    def show(report: Report) -> None:
        for line in lines(report):
            click.echo(line)

    return show


# --- sentences --------------------------------------------------------------------------------------------------------


def _simple(report: Report) -> Iterator[str]:
    yield from _preamble(report)
    if report.events is not None:
        yield from _every_event(report)
        return
    dates = _Dates()
    incidents: list[Failover | Absence | TimelineEvent] = [*report.failovers, *report.absences, *report.exchanges]
    if not incidents:
        yield "no failover in these records"
    for incident in sorted(incidents, key=lambda one: one.began_at if isinstance(one, Failover) else one.at):
        if not isinstance(incident, Failover):
            tell = narration.absence(incident) if isinstance(incident, Absence) else narration.sentence(incident)
            yield from dates.lines(incident.at)
            yield f"{_time(incident.at)}  {tell}"
            continue
        yield from dates.lines(incident.began_at)
        yield f"{_time(incident.began_at)}  {click.style(narration.headline(incident), bold=True)}"
        for line in narration.story(incident):
            yield f"    {_time(line.at)}{'~' if line.contradicts else ' '} {line.text}"
    if report.left_out:
        left_out = narration.counted(report.left_out, "earlier failover is", "earlier failovers are")
        yield f"({left_out} left out: --last {report.left_out + len(report.failovers)} shows all)"


def _preamble(report: Report) -> Iterator[str]:
    """Yield the first lines of the output, which name the flight records that were read, and what is missing in them."""
    yield f"records of {wording.names(record.node for record in report.records)}"
    for node, why in report.silent.items():
        yield click.style(f"no record of {node}: {why}", fg="yellow")
    for record in report.records:
        gaps = []
        if record.is_cut:
            gaps.append("older events are left out")
        if record.missing_count:
            gaps.append(f"{narration.counted(record.missing_count, 'event is', 'events are')} missing")
        if record.unreadable_count:
            gaps.append(f"{narration.counted(record.unreadable_count, 'line', 'lines')} cannot be read")
        if gaps:
            yield click.style(f"the record of {record.node} is incomplete: {', '.join(gaps)}", fg="yellow")
    for node, ahead_s in report.timeline.ahead_s.items():
        which = "ahead of" if ahead_s > 0 else "behind"
        yield click.style(
            f"clocks disagree: {node}'s is {wording.duration(abs(ahead_s))} {which} {report.timeline.reference}'s; "
            f"all times are on {report.timeline.reference}'s",
            fg="yellow",
        )
    yield ""


def _every_event(report: Report) -> Iterator[str]:
    dates = _Dates()
    headlines = [(failover.began_at, narration.headline(failover)) for failover in report.failovers]
    for event in report.events or ():
        while headlines and headlines[0][0] <= event.at:
            yield from dates.lines(headlines[0][0])
            yield click.style(f"-- {headlines.pop(0)[1]}", bold=True)
        yield from dates.lines(event.at)
        yield f"{_time(event.at)}{'~' if event.contradicts else ' '} {narration.sentence(event)}"


class _Dates:
    """Yields a line with the date at the beginning of each new day, because all other lines contain only the time."""

    def __init__(self) -> None:
        self._day = ""

    def lines(self, at: float) -> Iterator[str]:
        day = datetime.fromtimestamp(at).astimezone().strftime("%Y-%m-%d (%Z)")
        if day != self._day:
            self._day = day
            yield day


def _time(at: float) -> str:
    return datetime.fromtimestamp(round(at, 3)).astimezone().strftime("%H:%M:%S.%f")[:-3]


# --- for programs -----------------------------------------------------------------------------------------------------


def _json(report: Report) -> Iterator[str]:
    answer: dict[str, Any] = {
        "records": [
            {
                "node": record.node,
                "source": record.source,
                "events": len(record.events),
                "from": record.events[0].at if record.events else None,
                "older_left_out": record.is_cut,
                "missing": record.missing_count,
                "unreadable": record.unreadable_count,
                "clock_ahead_s": report.timeline.ahead_s.get(record.node, 0.0),
            }
            for record in report.records
        ],
        "silent": [{"node": node, "reason": why} for node, why in report.silent.items()],
        "failovers": [failover_as_json(failover) for failover in report.failovers],
        "absences": [absence_as_json(one) for one in report.absences],
        "exchanges": [exchange_as_json(one) for one in report.exchanges],
    }
    if report.events is not None:
        answer["events"] = [event_as_json(event) for event in report.events]
    yield json.dumps(answer)


def _table(report: Report) -> Iterator[str]:
    yield draw(HEADINGS, [_row(failover) for failover in report.failovers]).decode().rstrip("\n")


def _row(failover: Failover) -> tuple[str, ...]:
    began = datetime.fromtimestamp(failover.began_at).astimezone().strftime("%Y-%m-%d ") + _time(failover.began_at)
    outage = "" if failover.outage_s is None else wording.duration(failover.outage_s)
    cause = failover.cause.value
    return (began, cause, failover.previous, failover.leader or "nobody", str(failover.term), outage)


def _fields(report: Report) -> Iterator[str]:
    for failover in report.failovers:
        named: dict[str, str | float | int | None] = {
            "BeganAt": failover.began_at,
            "Cause": failover.cause.value,
            "Previous": failover.previous,
            "Leader": failover.leader,
            "Term": failover.term,
            "OutageMs": milliseconds(failover.outage_s),
            "Summary": narration.headline(failover),
        }
        for name, value in named.items():
            text = quote(value.encode()).decode() if isinstance(value, str) else value
            if value is not None:
                yield f'"{name}" : {text}'
        yield ""
