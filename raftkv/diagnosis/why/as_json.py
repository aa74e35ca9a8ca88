"""Converts failovers and their causes to JSON, for `raftkv why --json` and for the status page that the server shows.

`explanation.Failover` and `incidents.Absence` describe the fields. The events are those of
`raftkv.node.health.flight_record`.
"""

from __future__ import annotations

from typing import Any

from raftkv.diagnosis.why import narration
from raftkv.diagnosis.why.explanation import Failover
from raftkv.diagnosis.why.incidents import Absence
from raftkv.diagnosis.why.timeline import TimelineEvent


def failover_as_json(failover: Failover) -> dict[str, Any]:
    """Convert a failover and its cause to JSON. Durations are in milliseconds, and times are in seconds since 1970."""
    return {
        "cause": failover.cause.value,
        "detail": failover.detail,
        "previous": failover.previous or None,
        "leader": failover.leader or None,
        "term": failover.term,
        "began_at": failover.began_at,
        "led_at": failover.led_at,
        "outage_ms": milliseconds(failover.outage_s),
        "known_to_all_after_ms": milliseconds(failover.known_s),
        "stood_still_ms": milliseconds(failover.stood_still_s),
        "terms": failover.terms,
        "summary": narration.headline(failover),
        "story": [{"at": line.at, "text": line.text} for line in narration.story(failover)],
        "events": [event_as_json(event) for event in failover.events],
    }


def absence_as_json(one: Absence) -> dict[str, Any]:
    return {
        "at": one.at,
        "node": one.node,
        "how": one.how,
        "detail": one.detail,
        "began_at": one.began_at,
        "back_at": one.back_at,
        "summary": narration.absence(one),
    }


def exchange_as_json(event: TimelineEvent) -> dict[str, Any]:
    """Convert an automatic repair: a new voter was promoted, or a member copied its lost data from the others."""
    return {
        "at": event.at,
        "promoted": event.get("promoted", []),
        "demoted": event.get("demoted", []),
        "gone_s": event.get("gone_s", 0.0),
        "summary": narration.sentence(event),
    }


def event_as_json(event: TimelineEvent) -> dict[str, Any]:
    one = event.event
    return {
        "at": event.at,
        "node": one.node,
        "own_clock": one.at,
        "run": one.run,
        "seq": one.seq,
        "term": one.term,
        "kind": one.kind,
        **one.fields,
    }


def milliseconds(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds * 1000, 1)
