"""Merging the records of several nodes into one timeline, whatever their clocks say.

A node's *flight record* lists its elections and failures.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.diagnosis.why.timeline import Bounds, merge, parse_record
from tests.diagnosis.why.flights import FlightRecordBuilder, captured, elect

NOW = 1_000_000.0


def three(**ahead_s: float) -> list[FlightRecordBuilder]:
    """Three nodes that elect n1, then n2. `ahead_s` has the clocks that are wrong, and by how much."""
    books = [FlightRecordBuilder(name, clock_ahead_s=ahead_s.get(name, 0.0)) for name in ("n1", "n2", "n3")]
    n1, n2, n3 = books
    elect(NOW, 1, n1, n2, n3)
    elect(NOW + 10.0, 2, n2, n3, n1, leader="n1", silent_ms=300)
    return books


def test_a_flight_record_is_read_with_its_node() -> None:
    record = three()[0].record()

    assert (record.node, record.cluster_id) == ("n1", "c")
    assert record.events[0].kind == "campaign"
    assert record.missing_count == record.unreadable_count == 0


def test_a_torn_line_of_a_flight_record_is_skipped_and_counted() -> None:
    lines = three()[0].lines

    record = parse_record([*lines[:-1], lines[-1][:20], b"\0" * 40], source="x")

    assert record.unreadable_count == 1
    assert len(record.events) == len(lines) - 2


@pytest.mark.long
@pytest.mark.parametrize("line", [b"17", b"{}", b'{"seq":1,"run":1,"at":"noon","kind":"leader","term":1}', b"\xff\xfe"])
def test_invalid_lines_of_a_flight_record_are_ignored(line: bytes) -> None:
    assert parse_record([line], source="x").unreadable_count == 1


def test_events_missing_on_disk_are_counted() -> None:
    lines = three()[0].lines

    assert parse_record([*lines[:3], *lines[6:]], source="x").missing_count == 3


def test_member_ids_in_a_flight_record_are_replaced_by_names() -> None:
    n1, n2, n3 = three()
    n1.say(NOW + 20.0, "peer", 2, peer=f"{ord('3'):x}", state="connected")

    events = merge([book.record() for book in (n1, n2, n3)]).events

    assert events[-1].get("peer") == "n3"


@pytest.mark.parametrize("ahead_s", [0.8, -0.8, 3600.0])
def test_a_wrong_clock_changes_neither_order_nor_distance_of_events(ahead_s: float) -> None:
    true_times = {event.key: event.at for book in three() for event in book.record().events}

    timeline = merge([book.record() for book in three(n3=ahead_s)])

    assert timeline.ahead_s["n3"] == pytest.approx(ahead_s, abs=0.002)
    assert timeline.reference in ("n1", "n2")
    assert {event.event.key: event.at for event in timeline.events} == pytest.approx(true_times, abs=0.002)
    true_order = [true_times[event.event.key] for event in timeline.events]
    assert true_order == pytest.approx(sorted(true_order), abs=0.002)
    assert not any(event.contradicts for event in timeline.events)


@pytest.mark.long
def test_clocks_that_may_agree_are_not_corrected() -> None:
    timeline = merge([book.record() for book in three()])

    assert timeline.ahead_s == {}
    assert [event.at for event in timeline.events] == [event.event.at for event in timeline.events]


def test_a_clock_set_between_two_elections_is_corrected_for_each() -> None:
    n1, n2, n3 = (FlightRecordBuilder(name) for name in ("n1", "n2", "n3"))
    elect(NOW, 1, n1, n2, n3)
    n3.clock_ahead_s = 5.0
    led_at = elect(NOW + 100.0, 2, n2, n3, n1, leader="n1", silent_ms=300)

    events = merge([book.record() for book in (n1, n2, n3)]).events

    early = [event.at for event in events if event.node == "n3" and event.term == 1]
    late = [event.at for event in events if event.node == "n3" and event.kind == "leader" and event.term == 2]
    assert early == pytest.approx([NOW + 0.004, NOW + 0.007, NOW + 100.001], abs=0.003)
    assert late == pytest.approx([led_at + 0.001], abs=0.003)


def test_clocks_are_compared_with_the_readers_if_there_was_no_election() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2", clock_ahead_s=2.0)
    n1.say(NOW, "held-up", 1, lag_ms=200)
    n2.say(NOW + 1.0, "held-up", 1, lag_ms=300)

    def asked(ahead_s: float) -> Bounds:
        return Bounds(at=NOW + 60 + ahead_s, low=ahead_s - 0.004, high=ahead_s + 0.004)

    timeline = merge([n1.record(asked(0.0)), n2.record(asked(2.0))])

    assert [event.at for event in timeline.events] == pytest.approx([NOW, NOW + 1.0], abs=0.005)
    assert timeline.ahead_s == pytest.approx({"n2": 2.0}, abs=0.005)


def test_the_order_of_messages_overrides_clocks() -> None:
    """With two requests in one term it is unknown which response belongs to which, so they cannot correct the
    clocks.
    """
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2", clock_ahead_s=-5.0)
    for at in (NOW, NOW + 1.0):
        n1.say(at, "campaign", 1, for_term=2, pre_vote=True, cause="silence")
        n2.say(at + 0.001, "answer", 1, candidate="n1", for_term=2, pre_vote=True, granted=True)

    events = merge([n1.record(), n2.record()]).events

    assert [event.node for event in events] == ["n1", "n2", "n2", "n1"]
    assert [event.contradicts for event in events] == [False, True, True, False]


def test_contradicting_flight_records_are_merged() -> None:
    """After a data directory was restored from a copy, one term has two leaders."""
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    for book, other in ((n1, n2), (n2, n1)):
        book.say(NOW, "answer", 1, candidate=other.node, for_term=2, pre_vote=True, granted=True)
        book.say(NOW + 1, "campaign", 1, for_term=2, pre_vote=True, cause="silence")

    assert len(merge([n1.record(), n2.record()]).events) == 4


def test_merging_flight_records_neither_loses_nor_repeats_events() -> None:
    records = captured("kill")

    timeline = merge(records)

    assert sorted(e.event.key for e in timeline.events) == sorted(e.key for record in records for e in record.events)


def test_merging_no_flight_records_gives_no_events() -> None:
    assert merge([]).events == ()
    assert merge([replace(captured("kill")[0], events=())]).events == ()
