"""Drills of the leader and of zones keep separate results.

The doctor is the health check `raftkv doctor`. A drill (`raftkv drill`) injects faults into a running cluster, one in
each round. `healthy` builds the reports of a healthy cluster.
"""

import json

import pytest

from raftkv.diagnosis.doctor.summary import examine
from raftkv.diagnosis.drill_result import parse_result
from raftkv.lab.drill.kept_result import updated
from raftkv.pb.report_pb2 import Drill
from tests.diagnosis.doctor.reports import cluster_of, healthy
from tests.lab.drill.rounds import good_round

LEADER = ""


def passes(*zones, fault="hang"):
    return [good_round(zone=zone, fault=fault) for zone in zones]


def fails(*zones, fault="hang"):
    return [good_round(zone=zone, fault=fault, problems=["too slow"]) for zone in zones]


def after(*drills, stored=None, zones="abc"):
    """The stored result after drills at the times 10, 11 and so on."""
    for now, rounds in enumerate(drills, 10):
        stored = parse_result(updated(stored, rounds, len(rounds), zones, now=now).to_bytes())
    return stored


def test_a_drill_has_no_longest_outage_if_one_round_was_not_measured():
    assert after([good_round(), good_round()]).outage_s == 0.04
    assert not after([good_round(), good_round(write_outage_s=None, problems=["no restart"])]).outage_s


@pytest.mark.parametrize(("failing", "passing"), [("a", LEADER), (LEADER, "a"), ("a", "b")])
def test_a_failed_drill_keeps_its_alert_until_the_same_target_passes(failing, passing):
    kept = after(passes(passing), fails(failing), passes(passing))

    assert not kept.passed
    assert kept.at > kept.passed_at == 10
    assert kept.of_kind(hits_zones=bool(passing)).at == 12  # A schedule does not repeat at once.
    assert after(passes(failing), stored=kept).passed


@pytest.mark.parametrize(("zone", "scheduled"), [(LEADER, "transfer"), ("a", "partition")])
def test_a_failed_crash_keeps_its_alert_and_its_cause_while_another_fault_passes(zone, scheduled):
    kept = after(fails(zone, fault="crash"), passes(zone, fault=scheduled), passes(zone, fault=scheduled))

    assert not kept.passed
    assert kept.summary.endswith("killed n1: too slow (in an earlier drill)")
    assert after(passes(zone, fault="crash"), stored=kept).passed


def test_each_of_two_failed_zones_must_pass_again():
    assert after(fails("a"), fails("b"), passes("b")).summary.startswith("hang (zone a), ")
    assert after(fails("a"), fails("b"), passes("b"), passes("a")).passed


@pytest.mark.parametrize("passing", [LEADER, "b"])
def test_the_failure_of_a_zone_that_no_longer_exists_ends_with_the_next_drill(passing):
    assert after(passes(passing), stored=after(fails("a")), zones="bcd").passed


@pytest.mark.parametrize(("title", "own", "other"), [("hang (zone a)", "a", LEADER), ("hang", LEADER, "a")])
def test_a_result_of_0_10_belongs_to_its_kind(title, own, other):
    old = {
        "at": 5,
        "passed": False,
        "passed_at": 1,
        "outage_s": 3,
        "summary": f"{title}, paused n1: slow",
        "picture": {},
    }
    stored = parse_result(json.dumps(old).encode())

    assert stored.of_kind(hits_zones=bool(other)) is None
    assert not after(passes(other), stored=stored).passed
    assert after(passes(own), stored=stored).passed


def test_the_doctor_advises_repeating_each_drill_that_failed():
    reports, kept = healthy(), after(fails(LEADER), fails("a"))
    for report in reports.values():
        report.drill.CopyFrom(Drill(at=2, summary=kept.summary, other=Drill(at=1, summary=kept.other.summary)))

    mends = [one.mend for one in examine(cluster_of(reports))]

    assert mends == ["raftkv drill --each-zone --fault hang", "raftkv drill --fault hang"]
