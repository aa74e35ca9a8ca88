"""Finding the causes of failovers in the nodes' records, from real runs and written by hand.

A node's *flight record* lists its elections and failures, and `raftkv why` explains failovers from them.
docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import pytest

from raftkv import wording
from raftkv.diagnosis.why import narration
from raftkv.diagnosis.why.explanation import Cause, Failover
from raftkv.diagnosis.why.incidents import absences, failovers
from raftkv.diagnosis.why.timeline import Timeline, merge
from tests.diagnosis.why.flights import FlightRecordBuilder, elect, timeline

NOW = 1_000_000.0


def last(timeline: Timeline) -> Failover:
    return failovers(timeline)[-1]


def told(failover: Failover) -> str:
    return "\n".join([narration.headline(failover), *(line.text for line in narration.story(failover))])


def outcome(failover: Failover) -> tuple[Cause, str, str]:
    """The cause, the old leader, and the new leader if there is one."""
    return failover.cause, failover.previous, failover.leader


# Recorded runs


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "cause", "previous", "leader"),
    [
        ("kill", Cause.DIED, "n3", "n2"),
        ("hang", Cause.HUNG, "n1", "n3"),
        ("stop", Cause.STOPPED, "n1", "n2"),
        ("cut", Cause.CUT_OFF, "n1", "n3"),
        ("unheard", Cause.CUT_OFF, "n1", "n2"),
        ("deaf", Cause.CUT_OFF, "n2", "n3"),
        ("moved", Cause.MOVED, "n2", "n1"),
        ("restart", Cause.STARTED, "n1", "n3"),
        ("restarts_then_kill", Cause.DIED, "n2", "n3"),
    ],
)
def test_the_cause_of_a_real_failover_is_found(name: str, cause: Cause, previous: str, leader: str) -> None:
    first, failover = failovers(timeline(name))

    assert (first.cause, first.previous, first.term) == (Cause.STARTED, "", 1)
    assert (failover.cause, failover.previous, failover.leader, failover.term) == (cause, previous, leader, 2)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "low_s", "high_s"),
    [("kill", 0.02, 0.03), ("hang", 0.3, 0.4), ("stop", 0.005, 0.01), ("cut", 0.3, 0.4), ("deaf", 0.3, 0.4)],
)
def test_the_outage_of_a_real_failover_is_measured(name: str, low_s: float, high_s: float) -> None:
    failover = last(timeline(name))

    assert failover.outage_s is not None
    assert low_s < failover.outage_s < high_s
    assert failover.led_at is not None
    assert failover.began_at <= failover.led_at - failover.outage_s + 0.001


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "dead", "cause"),
    [
        ("kill", "n3", Cause.DIED),
        ("hang", "n1", Cause.SILENT),
        ("cut", "n1", Cause.SILENT),
        ("moved", "n2", Cause.MOVED),
        ("stop", "n1", Cause.MOVED),
        ("restarts_then_kill", "n2", Cause.DIED),
    ],
)
def test_a_failover_is_explained_without_the_old_leaders_record(name: str, dead: str, cause: Cause) -> None:
    failover = last(timeline(name, without=dead))

    assert (failover.cause, failover.previous) == (cause, dead)


@pytest.mark.long
@pytest.mark.parametrize(("name", "winner"), [("kill", "n2"), ("hang", "n3"), ("deaf", "n3")])
def test_a_failover_is_found_without_the_new_leaders_record(name: str, winner: str) -> None:
    failover = last(timeline(name, without=winner))

    assert failover.leader == winner
    assert failover.cause is last(timeline(name)).cause
    assert f"follows {winner} in term 2" in told(failover)


def test_the_explanation_of_a_crash_is_complete() -> None:
    story = told(last(timeline("kill")))

    assert story.splitlines() == [
        "n3 died; n2 became leader in term 2 after 24 ms",
        "n1 and n2 lost n3 (Stream removed (Socket closed), reconnect refused for n1 and n2); last message 34 ms before",
        "n1 requested pre-votes for term 2 (n3 is gone); n2 refused (last message from n3 30 ms before)",
        "n2 requested pre-votes for term 2 (n3 is gone); n1 granted",
        "n2 requested votes for term 2; n1 granted",
        "n1 ended its campaign: n2 is at term 2",
        "n2 leads term 2, 24 ms after the connection to n3 broke; n1 followed 1.2 ms later",
        "n3 started at term 1; its previous run was killed or crashed",
    ]


def test_the_explanation_of_a_hang_is_complete() -> None:
    story = told(last(timeline("hang")))

    assert "n1 hung for 1.51 s; n3 became leader in term 2 after 347 ms" in story
    assert "n1 last sent a message to n3" in story
    assert "n1 continues after its event loop was stalled for 1.51 s" in story


def test_the_explanation_of_a_stop_says_that_it_was_clean() -> None:
    lines = told(last(timeline("stop"))).splitlines()

    assert lines[0].startswith("n1 was stopped and transferred leadership; n2 ")
    assert lines[1] == "n1 was asked to stop"
    assert lines[-1] == "n1 stopped normally"


@pytest.mark.long
def test_the_explanation_of_a_partition_names_its_direction() -> None:
    assert "outgoing messages" in told(last(timeline("unheard")))
    assert "incoming messages" in told(last(timeline("deaf")))
    assert "n2 last received messages from a quorum" in told(last(timeline("deaf")))
    assert last(timeline("cut")).detail == ""


def test_a_dead_follower_is_reported_but_is_no_failover() -> None:
    whole = timeline("follower")

    (first,) = failovers(whole)
    (away,) = absences(whole, [first])

    assert (away.node, away.how) == ("n1", "died")
    assert narration.absence(away) == "n1 died; back after 1.30 s"


def test_the_absence_of_a_leader_is_reported_once() -> None:
    whole = timeline("kill")

    assert absences(whole, failovers(whole)) == []
    assert [away.node for away in absences(whole)] == ["n3"]


# Hand-written records


def led_by_n1() -> tuple[FlightRecordBuilder, FlightRecordBuilder, FlightRecordBuilder]:
    books = (FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3"))
    for book in books:
        book.say(NOW - 1.0, "start", 0)
    elect(NOW, 1, *books)
    return books


def merged(*books: FlightRecordBuilder) -> Timeline:
    return merge([book.record() for book in books])


def test_a_slow_disk_is_named_as_the_cause_of_a_leadership_transfer() -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 20.0, "health", 1, severity="stuck", reasons="the disk has not responded for 0.31 s")
    n1.say(NOW + 20.1, "transfer", 1, state="begun", target="n2")
    n2.say(NOW + 20.101, "campaign", 2, for_term=2, pre_vote=False, cause="transfer", leader="n1")
    n2.say(NOW + 20.11, "leader", 2, leader="n2", role="leader")

    failover = last(merged(n1, n2, n3))

    assert failover.cause is Cause.SICK
    assert outcome(failover) == (Cause.SICK, "n1", "n2")
    assert "(the disk has not responded for 0.31 s)" in narration.headline(failover)
    assert "n1 is unhealthy: the disk has not responded for 0.31 s" in told(failover)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "without", "text"),
    [
        ("moved", "n1", "n2 transferred leadership on request"),
        ("stop", "n2", "n1 was stopped and transferred leadership"),
        ("stop", "n1", "n1 transferred leadership (only its own record shows why)"),
    ],
)
def test_a_missing_record_does_not_lead_to_a_false_cause_of_a_transfer(name, without, text):
    assert narration.headline(last(timeline(name, without=without))).startswith(text)


@pytest.mark.parametrize(("is_given_up", "why"), [(False, "(n2 is nearer)"), (True, "on request")])
def test_the_reason_of_a_placement_explains_only_its_own_transfer(is_given_up: bool, why: str) -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 19.0, "placement", 1, target="n2", reason="n2 is nearer")
    if is_given_up:
        n1.say(NOW + 19.0, "transfer", 1, state="begun", target="n2")
        n1.say(NOW + 19.3, "transfer", 1, state="given-up", target="n2")
    n1.say(NOW + 20.0, "transfer", 1, state="begun", target="n2")
    n2.say(NOW + 20.001, "campaign", 2, for_term=2, pre_vote=False, cause="transfer", leader="n1")
    n2.say(NOW + 20.01, "leader", 2, leader="n2", role="leader")

    assert narration.headline(last(merged(n1, n2, n3))).startswith(f"n1 transferred leadership {why};")


def test_a_past_health_problem_is_not_the_cause_of_a_failover() -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 5.0, "health", 1, severity="slow", reasons="the event loop was stalled 3 times")
    n1.say(NOW + 15.0, "health", 1, severity="well", reasons="")
    n1.say(NOW + 20.0, "transfer", 1, state="begun", target="n2")
    n2.say(NOW + 20.001, "campaign", 2, for_term=2, pre_vote=False, cause="transfer", leader="n1")
    n2.say(NOW + 20.01, "leader", 2, leader="n2", role="leader")

    assert last(merged(n1, n2, n3)).cause is Cause.MOVED


def test_a_node_that_stopped_by_itself_is_reported_with_its_error() -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 20.0, "failed", 1, error="StorageError: input/output error")
    for book in (n2, n3):
        book.say(NOW + 20.01, "peer", 1, peer="n1", state="lost", reason="Connection reset by peer", heard_ms=12)
    elect(NOW + 20.02, 2, n2, n3, cause="leader gone", leader="n1")

    failover = last(merged(n1, n2, n3))

    assert (failover.cause, failover.detail) == (Cause.FAILED, "StorageError: input/output error")
    assert "n2 and n3 lost n1 (Connection reset by peer); last message 12 ms before" in told(failover)


def test_a_node_without_a_record_is_not_reported_as_stopped() -> None:
    """n1 and n2 died one after the other and were restarted. Nothing is known of n3."""
    voters = ["n1", "n2", "n3"]
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 20.0, "start", 1, previous={"ended": "without a stop"}, voters=voters)
    n2.say(NOW + 20.1, "start", 1, previous={"ended": "without a stop"}, voters=voters)
    elect(NOW + 20.5, 2, n2, n1, silent_ms=300)

    assert outcome(last(merged(n1, n2))) == (Cause.DIED, "n1", "n2")

    n3.say(NOW + 20.2, "start", 1, previous={"ended": "without a stop"}, voters=voters)

    assert last(merged(n1, n2, n3)).cause is Cause.STARTED


def test_a_leader_that_restarts_and_wins_again_is_reported_as_dead() -> None:
    n1, n2, n3 = led_by_n1()
    for at, book in enumerate((n2, n3)):
        book.say(NOW + 10.0 + at, "start", 1, previous={"ended": "stopped"})
        book.say(NOW + 10.1 + at, "leader", 1, leader="n1", role="follower")
    n1.say(NOW + 20.0, "start", 1, previous={"ended": "without a stop"})
    elect(NOW + 20.3, 2, n2, n3, n1, leader="n1", silent_ms=400)

    assert last(merged(n1, n2, n3)).cause is Cause.DIED


@pytest.mark.long
def test_split_votes_are_reported() -> None:
    n1, n2, n3 = led_by_n1()
    n2.say(NOW + 20.0, "campaign", 2, for_term=2, pre_vote=False, cause="pre-votes")
    n3.say(NOW + 20.0, "campaign", 2, for_term=2, pre_vote=False, cause="pre-votes")
    n3.say(
        NOW + 20.001,
        "answer",
        2,
        candidate="n2",
        for_term=2,
        pre_vote=False,
        granted=False,
        refusal="voted",
        vote="n3",
    )
    elect(NOW + 20.2, 3, n2, n3, leader="n1", silent_ms=500)

    failover = last(merged(n1, n2, n3))

    assert failover.terms == 2
    assert "it took 2 terms" in narration.headline(failover)
    assert "n3 refused (it had voted for itself)" in told(failover)


def test_a_missing_leader_is_reported_as_an_outage_in_progress() -> None:
    _, n2, n3 = led_by_n1()
    n3.say(NOW + 5.0, "stopping", 1).say(NOW + 5.1, "stopped", 1)
    n2.say(NOW + 20.0, "peer", 1, peer="n1", state="lost", reason="Socket closed", heard_ms=30)
    n2.say(NOW + 20.001, "peer", 1, peer="n1", state="dead", reason="it refuses connections", heard_ms=31)
    n2.say(NOW + 20.01, "campaign", 1, for_term=2, pre_vote=True, cause="leader gone", leader="n1")

    failover = last(merged(n2, n3))

    assert (failover.cause, failover.leader, failover.led_at) == (Cause.DIED, "", None)
    assert outcome(failover) == (Cause.DIED, "n1", "")
    assert "no leader" in narration.headline(failover)


def test_the_records_of_a_minority_do_not_prove_that_there_is_no_leader() -> None:
    """n3 is cut off together with the caller, and the others may have another leader."""
    _, n2, n3 = led_by_n1()
    for book in (n2, n3):
        book.say(NOW + 1.0, "members", 1, voters=["n1", "n2", "n3"])
        book.say(NOW + 20.0, "campaign", 1, for_term=2, pre_vote=True, cause="silence", leader="n1", silent_ms=400)

    assert "according to n3" in narration.headline(last(merged(n3)))
    assert outcome(last(merged(n2, n3))) == (Cause.SILENT, "n1", "")
    assert last(merged(n2, n3)).minority == ()


def test_a_joining_member_is_not_reported_as_a_start_of_the_cluster() -> None:
    n4 = FlightRecordBuilder("n4").say(NOW, "start", 0).say(NOW + 0.1, "leader", 57, leader="n1", role="follower")

    assert failovers(merged(n4)) == []


def test_a_stopped_cluster_is_not_reported_as_an_outage() -> None:
    n1, n2, n3 = led_by_n1()
    for book in (n2, n3, n1):
        book.say(NOW + 20.0, "stopping", 1).say(NOW + 20.1, "stopped", 1)

    (only,) = failovers(merged(n1, n2, n3))

    assert only.cause is Cause.STARTED


def test_a_cut_off_follower_is_no_failover() -> None:
    n1, n2, n3 = led_by_n1()
    n3.say(NOW + 5.0, "campaign", 1, for_term=2, pre_vote=True, cause="silence", leader="n1", silent_ms=400)
    n2.say(
        NOW + 5.001,
        "answer",
        1,
        candidate="n3",
        for_term=2,
        pre_vote=True,
        granted=False,
        refusal="leader heard",
    )
    n3.say(NOW + 8.0, "leader", 1, leader="n1", role="follower")

    assert len(failovers(merged(n1, n2, n3))) == 1


@pytest.mark.long
def test_earlier_problems_are_no_part_of_a_later_failover() -> None:
    n1, n2, n3 = led_by_n1()
    n3.say(NOW + 5.0, "peer", 1, peer="n1", state="lost", reason="Socket closed", heard_ms=30)
    n3.say(NOW + 6.0, "peer", 1, peer="n1", state="connected")
    n1.say(NOW + 20.0, "transfer", 1, state="begun", target="n2")
    n2.say(NOW + 20.001, "campaign", 2, for_term=2, pre_vote=False, cause="transfer", leader="n1")
    n2.say(NOW + 20.01, "leader", 2, leader="n2", role="leader")

    failover = last(merged(n1, n2, n3))

    assert failover.began_at == NOW + 20.0
    assert "lost" not in told(failover)


def test_a_short_pause_is_not_the_cause_of_a_long_silence() -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 20.3, "held-up", 1, lag_ms=260)
    elect(NOW + 21.0, 2, n2, n3, leader="n1", silent_ms=900, heard_ms={"n1": 900})
    n1.say(NOW + 21.1, "step-down", 1, role="leader", from_term=1, cause="no quorum", heard_ms={"n2": 900, "n3": 950})

    assert last(merged(n1, n2, n3)).cause is Cause.CUT_OFF


def test_disk_problems_from_before_an_election_are_taken_into_account() -> None:
    n1, n2, n3 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3")
    n1.say(NOW - 5.0, "health", 0, severity="full", reasons="3 MiB are free on the disk")
    elect(NOW, 1, n1, n2, n3)
    n1.say(NOW + 0.2, "transfer", 1, state="begun", target="n2")
    n2.say(NOW + 0.201, "campaign", 2, for_term=2, pre_vote=False, cause="transfer", leader="n1")
    n2.say(NOW + 0.21, "leader", 2, leader="n2", role="leader")

    failover = last(merged(n1, n2, n3))

    assert (failover.cause, failover.detail) == (Cause.SICK, "3 MiB are free on the disk")


def test_a_node_that_returns_after_the_next_failover_is_reported_separately() -> None:
    n1, n2, n3 = led_by_n1()
    for book in (n2, n3):
        book.say(NOW + 20.0, "peer", 1, peer="n1", state="lost", reason="Socket closed", heard_ms=9)
        book.say(NOW + 20.001, "peer", 1, peer="n1", state="dead", reason="it refuses connections", heard_ms=10)
    elect(NOW + 20.01, 2, n2, n3, cause="leader gone", leader="n1")
    n2.say(NOW + 22.0, "transfer", 2, state="begun", target="n3")
    n3.say(NOW + 22.001, "campaign", 3, for_term=3, pre_vote=False, cause="transfer", leader="n2")
    n3.say(NOW + 22.01, "leader", 3, leader="n3", role="leader")
    n1.say(NOW + 25.0, "start", 1, previous={"ended": "without a stop"})

    whole = merged(n1, n2, n3)

    assert [narration.absence(away) for away in absences(whole, failovers(whole))] == ["n1 is back after 5.00 s"]


def test_a_stopped_single_node_transferred_no_leadership() -> None:
    alone = FlightRecordBuilder("n1").say(NOW, "start", 0).say(NOW + 1, "leader", 1, leader="n1", role="leader")
    alone.say(NOW + 9, "stopping", 1).say(NOW + 9.1, "stopped", 1)
    alone.say(NOW + 20, "start", 1, previous={"ended": "stopped"}).say(
        NOW + 21, "leader", 2, leader="n1", role="leader"
    )

    assert outcome(last(merged(alone))) == (Cause.STOPPED, "n1", "n1")
    assert last(merged(alone)).outage_s is None


def test_a_killed_single_node_is_reported_as_dead() -> None:
    alone = FlightRecordBuilder("n1").say(NOW, "start", 0).say(NOW + 1, "leader", 1, leader="n1", role="leader")
    alone.say(NOW + 20, "start", 1, previous={"ended": "without a stop"})
    alone.say(NOW + 21, "leader", 2, leader="n1", role="leader")

    assert outcome(last(merged(alone))) == (Cause.DIED, "n1", "n1")
    assert "started again" in narration.headline(last(merged(alone)))


@pytest.mark.long
def test_a_removed_member_is_not_reported_as_absent() -> None:
    n1, n2, n3 = led_by_n1()
    n1.say(NOW + 5.0, "members", 1, voters=["n1", "n2"])
    n1.say(NOW + 5.1, "peer", 1, peer="n3", state="dead", reason="it refuses connections")

    assert absences(merged(n1, n2, n3)) == []


def test_records_that_start_late_do_not_begin_with_a_failover() -> None:
    n1, n2, n3 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3")
    elect(NOW, 57, n1, n2, n3)
    elect(NOW + 20.0, 58, n2, n3, n1, leader="n1", silent_ms=300)

    (only,) = failovers(merged(n1, n2, n3))

    assert (only.previous, only.leader, only.term) == ("n1", "n2", 58)


# Texts


@pytest.mark.long
def test_every_recorded_event_has_a_description() -> None:
    for name in ("kill", "hang", "stop", "cut", "unheard", "deaf", "moved", "restart", "follower"):
        for event in timeline(name).events:
            sentence = narration.sentence(event)
            assert event.node in sentence
            assert f"{event.node}: {event.kind}" not in sentence, f"no words for {event}"
            assert "None" not in sentence, sentence


def test_an_unknown_event_is_printed_with_all_its_fields() -> None:
    book = FlightRecordBuilder("n1").say(NOW, "flux", 3, capacitor="full")

    (event,) = merged(book).events

    assert narration.sentence(event) == "n1: flux (capacitor full)"


def test_repeated_events_are_counted() -> None:
    book = FlightRecordBuilder("n1").say(NOW, "peer", 1, peer="n2", state="lost", reason="Socket closed", again=17)

    (event,) = merged(book).events

    assert narration.sentence(event) == "n1 lost n2 (Socket closed) (and 17 more times)"


@pytest.mark.long
@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.0, "0 ms"),
        (0.0012, "1.2 ms"),
        (0.0312, "31 ms"),
        (0.9999, "1.00 s"),
        (1.138, "1.14 s"),
        (12.34, "12.3 s"),
        (59.97, "1 min 0 s"),
        (192.4, "3 min 12 s"),
        (18_120.0, "5 h 2 min"),
    ],
)
def test_durations_are_printed_with_suitable_precision(seconds: float, text: str) -> None:
    assert wording.duration(seconds) == text


def test_a_leader_that_was_replaced_for_its_link_did_not_step_down() -> None:
    n1, n2, n3 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3")
    elect(1.0, 1, n1, n2, n3)
    n2.say(10.0, "objection", 1, peer="n1")
    elect(10.001, 2, n2, n3, cause="leader gone", leader="n1", objects=True, links={"n1": "up", "n3": "up"})

    text = told(last(merged(n1, n2, n3)))

    assert text.startswith("n1 was unhealthy (its network link was much slower than those of a quorum); n2 became")
    assert "found the network link of n1 too slow\nn2 requested pre-votes for term 2 (n1 has a slow link)" in text
    assert "transfer" not in text


def test_a_takeover_with_the_tie_breaker_is_told() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    elect(1.0, 1, n1, n2)
    n2.say(10.000, "peer", 1, peer="n1", state="lost", reason="Connection reset by peer", heard_ms=20)
    n2.say(10.001, "peer", 1, peer="n1", state="dead", reason="it refuses connections")
    n2.say(10.002, "campaign", 2, for_term=2, pre_vote=False, cause="leader gone", leader="n1")
    n2.say(10.003, "tie-break", 2, state="asked", for_term=2, half=["n2"])
    n2.say(10.009, "tie-break", 2, state="won", for_term=2, half=["n2"])
    n2.say(10.010, "leader", 2, leader="n2", role="leader")

    text = told(last(merged(n1, n2)))

    assert text.startswith("n1 died; n2 became leader in term 2")
    assert "n2 asked the tie-breaker to let n2 continue in term 2\nthe tie-breaker lets n2 continue in term 2" in text


def test_a_leader_that_continues_without_half_of_the_voters_is_told() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    n1.say(0.5, "members", 0, voters=["n1", "n2"])
    elect(1.0, 1, n1, n2)
    n1.say(10.000, "peer", 1, peer="n2", state="lost", reason="Connection reset by peer", heard_ms=20)
    n1.say(10.001, "peer", 1, peer="n2", state="dead", reason="it refuses connections")
    n1.say(10.002, "campaign", 2, for_term=2, pre_vote=False, cause="tie")
    n1.say(10.009, "tie-break", 2, state="won", for_term=2, half=["n1"])
    n1.say(10.020, "leader", 2, leader="n1", role="leader")

    failover = last(merged(n1, n2))

    assert narration.headline(failover) == "n2 did not respond; n1 continued alone in term 2 after 20 ms"
    assert "n1 lost n2 (Connection reset by peer, reconnect refused for n1); last message 20 ms before" in told(
        failover
    )


def without_record() -> tuple[FlightRecordBuilder, FlightRecordBuilder]:
    """n1 dies, and n2 cannot reach the tie-breaker's record."""
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    elect(1.0, 1, n1, n2)
    n2.say(10.000, "peer", 1, peer="n1", state="lost", reason="Connection reset by peer", heard_ms=20)
    n2.say(10.001, "peer", 1, peer="n1", state="dead", reason="it refuses connections")
    n2.say(10.002, "campaign", 1, for_term=2, pre_vote=True, cause="leader gone", leader="n1")
    n2.say(10.003, "tie-break", 1, state="unreachable", reason="/ties: Permission denied")
    return n1, n2


def test_an_unreachable_tie_breaker_record_is_named_while_nobody_can_lead() -> None:
    n1, n2 = without_record()
    n2.say(11.0, "tie-break", 1, state="unreachable", reason="/ties: Permission denied", again=9)

    text = told(last(merged(n1, n2)))

    assert text.startswith("n1 died, and n2 could not reach the tie-breaker record; there has been no leader since\n")
    assert text.count("n2 could not reach the tie-breaker record: /ties: Permission denied") == 1


def test_the_causes_of_an_outage_are_named_even_if_it_lasted_for_hours() -> None:
    n1, n2 = without_record()
    n2.say(7210.000, "campaign", 2, for_term=2, pre_vote=False, cause="pre-votes")
    n2.say(7210.001, "tie-break", 2, state="won", for_term=2, half=["n2"])
    n2.say(7210.002, "leader", 2, leader="n2", role="leader")

    assert last(merged(n1, n2)).recordless == ("n2",)
    assert narration.headline(last(merged(n1, n2))).endswith(" 2 h 0 min")


def test_an_outage_lasts_until_the_election_even_if_the_old_leader_returned_before() -> None:
    n1, n2 = without_record()
    n1.say(100.0, "start", 1, previous={"ended": "without a stop"})
    n2.say(100.1, "peer", 1, peer="n1", state="connected")
    elect(100.2, 2, n2, n1)

    assert narration.headline(last(merged(n1, n2))).endswith("; n2 became leader in term 2 after 1 min 30 s")


@pytest.mark.long
def test_a_node_without_the_tie_breaker_record_is_no_cause_if_another_node_won_with_it() -> None:
    n1, n2 = without_record()
    n3 = FlightRecordBuilder("n3").say(1.1, "leader", 1, leader="n1", role="follower")
    n3.say(10.004, "campaign", 2, for_term=2, pre_vote=False, cause="pre-votes")
    n3.say(10.005, "tie-break", 2, state="won", for_term=2, half=["n3", "n4"])
    n3.say(10.006, "leader", 2, leader="n3", role="leader")

    assert last(merged(n1, n2, n3)).recordless == ()


def lose(at: float, peer: str, *books: FlightRecordBuilder) -> None:
    """Add the death of `peer` to the records of the others."""
    for book in books:
        book.say(at, "peer", 1, peer=peer, state="lost", reason="Connection reset by peer", heard_ms=20)
        book.say(at + 0.001, "peer", 1, peer=peer, state="dead", reason="it refuses connections")


def continue_with(at: float, leader: FlightRecordBuilder, *others: FlightRecordBuilder) -> None:
    """Let the leader continue with half of the voters in term 2, after 10 ms."""
    half = [leader.node, *(book.node for book in others)]
    leader.say(at, "campaign", 2, for_term=2, pre_vote=False, cause="tie")
    leader.say(at + 0.005, "tie-break", 2, state="won", for_term=2, half=half)
    leader.say(at + 0.010, "leader", 2, leader=leader.node, role="leader")


def test_only_the_last_loss_before_a_takeover_counts_for_its_duration() -> None:
    n1, n2, n3, n4 = (FlightRecordBuilder(name) for name in ("n1", "n2", "n3", "n4"))
    n1.say(0.5, "members", 0, voters=["n1", "n2", "n3", "n4"])
    elect(1.0, 1, n1, n2, n3, n4)
    lose(10.0, "n3", n1, n2)
    lose(30.0, "n4", n1, n2)
    continue_with(30.0, n1, n2)

    failover = last(merged(n1, n2))

    assert narration.headline(failover) == "n3 and n4 did not respond; n1 continued with n2 in term 2 after 10 ms"
    assert failover.began_at == pytest.approx(30.0)


def test_a_member_that_had_lost_its_vote_is_no_cause_of_a_takeover() -> None:
    n1, n2, n3 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3")
    elect(1.0, 1, n1, n2, n3)
    lose(10.0, "n3", n1, n2)
    n1.say(15.0, "members", 1, voters=["n1", "n2"], learners=["n3"])
    lose(30.0, "n2", n1)
    continue_with(30.0, n1)

    assert outcome(last(merged(n1))) == (Cause.HALVED, "n1", "n1")
    assert last(merged(n1)).outage_s == pytest.approx(0.01)


def test_no_duration_is_told_for_a_takeover_if_the_lost_member_hung() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    elect(1.0, 1, n1, n2)
    continue_with(30.0, n1)

    assert outcome(last(merged(n1, n2))) == (Cause.HALVED, "n1", "n1")
    assert last(merged(n1, n2)).outage_s is None


def step_down(at: float, leader: FlightRecordBuilder, **links: str) -> None:
    heard_ms = dict.fromkeys(links, 300)
    leader.say(at, "step-down", 1, role="leader", from_term=1, cause="no quorum", links=links, heard_ms=heard_ms)


def test_a_leader_whose_follower_died_is_not_reported_as_cut_off() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    n2.say(0.5, "members", 0, voters=["n1", "n2"])
    elect(1.0, 1, n2, n1)
    lose(10.0, "n1", n2)
    step_down(10.3, n2, n1="connection refused")

    assert outcome(last(merged(n2))) == (Cause.NO_QUORUM, "n2", "")
    assert last(merged(n2)).detail == "n1"

    n1.say(20.0, "start", 1, previous={"ended": "without a stop"})
    elect(20.1, 2, n2, n1)
    text = told(last(merged(n1, n2)))

    assert text.startswith("n1 did not respond, and n2 lost its quorum; n2 became leader again in term 2 after 10.1 s")
    assert "n2 last received messages from a quorum" in text


def test_a_leader_whose_followers_hung_is_not_reported_as_cut_off() -> None:
    n1, n2, n3 = led_by_n1()
    step_down(NOW + 10.3, n1, n2="up", n3="up")
    for book in (n2, n3):
        book.say(NOW + 15.0, "held-up", 1, lag_ms=5000)
    elect(NOW + 15.1, 2, n2, n3, leader="n1")

    assert narration.headline(last(merged(n1, n2, n3))).startswith(
        "n2 and n3 did not respond, and n1 lost its quorum; "
    )


@pytest.mark.parametrize(("resumed_at", "is_the_cause"), [(20.0, True), (17.0, False)])
def test_voters_that_hung_until_the_election_show_the_outage_although_they_reconnect(resumed_at, is_the_cause):
    _, n2, n3 = led_by_n1()
    for book in (n2, n3):
        book.say(NOW + resumed_at, "held-up", 1, lag_ms=9000)
    n2.say(NOW + 20.01, "campaign", 1, for_term=2, pre_vote=True, cause="leader gone", leader="n1", silent_ms=320)
    n2.say(NOW + 20.05, "peer", 1, peer="n1", state="connected")
    elect(NOW + 20.8, 2, n2, n3, leader="n1", silent_ms=190, heard_ms={"n1": 190})

    failover = last(merged(n2, n3))

    assert (failover.cause is Cause.NO_QUORUM, failover.outage_s > 9) == (is_the_cause, is_the_cause)


@pytest.mark.long
def test_a_restarted_leader_does_not_know_whether_others_led_while_it_was_down() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    elect(1.0, 1, n2, n1)
    n2.say(10.0, "start", 1, previous={"ended": "without a stop"}, voters=["n1", "n2"])
    n2.say(10.5, "campaign", 1, for_term=2, pre_vote=True, cause="silence")
    n2.say(11.0, "tie-break", 1, state="impossible", reason="the other half may have committed entries")

    assert outcome(last(merged(n2))) == (Cause.DIED, "n2", "")
    assert last(merged(n2)).minority == ("n2",)


def test_a_candidate_that_gives_up_is_not_the_beginning_of_an_outage() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2")
    elect(1.0, 1, n2, n1)
    n2.say(10.0, "start", 1, previous={"ended": "without a stop"})
    n2.say(20.0, "step-down", 3, role="candidate", from_term=2, cause="later term", by="n1")
    n2.say(20.001, "leader", 3, leader="n1", role="follower")

    assert last(merged(n2)).outage_s is None


def test_a_leader_that_refused_connections_is_not_reported_as_hung() -> None:
    _, n2, n3 = led_by_n1()
    elect(NOW + 20.0, 2, n2, n3, leader="n1", silent_ms=400, links={"n1": "connection refused"})

    assert narration.headline(last(merged(n2, n3))).startswith("n1 stopped responding (connection refused); n2 became")


def test_a_member_that_dies_twice_was_away_twice_even_if_its_record_was_lost() -> None:
    """n2 came back without its data each time, as a new member whose name n1 did not know yet."""
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2").say(33.0, "start", 0)
    for died_at, member in ((10.0, "aa"), (30.0, "bb")):
        lose(died_at, "n2", n1)
        n1.say(died_at + 3.0, "peer", 1, peer=member, state="connected")
        n1.say(died_at + 4.0, "named", 1, member=member, name="n2")

    assert [round(away.back_at - away.began_at) for away in absences(merged(n1, n2)) if away.back_at] == [3, 3]


def test_a_member_that_refused_connections_while_it_was_running_was_not_down() -> None:
    n1, n2 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2").say(1.0, "start", 0)
    lose(10.0, "n2", n1)
    n1.say(12.0, "peer", 1, peer="n2", state="connected")
    n2.say(20.0, "health", 1, severity="well")

    assert absences(merged(n1, n2)) == []
