"""When a drill may hit a zone.

A drill (`raftkv drill`) injects faults into a running cluster. docs/glossary.md explains *tie-breaker*. `healthy`
builds the reports of a healthy cluster, and `without` those with one dead member.
"""

from __future__ import annotations

import pytest

from raftkv.lab.drill.zone_check import VOTES_MOVED_S, chosen_zones, obstacle_to, outdated_evidence, zone_warnings
from raftkv.lab.errors import LabError
from tests.diagnosis.doctor.reports import NOW, cluster_of, healthy, without


def zoned(names, *, tie_breaker=False):
    """The zone of a member is its letter, but x1 has none."""
    reports = healthy(names)
    for name, report in reports.items():
        report.settings.zone = name[0].strip("x")
        if tie_breaker:
            report.tie_breaker.address = "file:///record"
            report.tie_breaker.read_at = NOW
    return reports


@pytest.mark.parametrize(
    ("names", "tie_breaker", "fatal"),
    [
        ("a1 b1 c1", False, ""),
        ("a1 a2 b1 b2 c1", False, ""),
        ("a1 A2 b1", False, "a"),
        ("a1 x1 b1", False, "ab"),
        ("x1 x2 x3", False, ""),
        ("a1 a2 b1 b2", False, "ab"),
        ("a1 a2 b1 b2", True, ""),
        ("a1 a2 a3 b1", True, "a"),
    ],
)
def test_a_drill_refuses_and_warns_of_exactly_the_zones_that_the_quorum_needs(names, tie_breaker, fatal):
    cluster = cluster_of(zoned(names, tie_breaker=tie_breaker))

    assert [zone for zone in cluster.zones if obstacle_to(cluster, [zone])] == list(fatal)
    assert [text.partition("lost zone ")[2][0] for text in zone_warnings(cluster)] == list(fatal)


def test_the_only_zone_of_a_cluster_is_not_hit_and_causes_no_warning():
    cluster = cluster_of(zoned("a1 a2 a3"))

    assert "no voter would remain" in obstacle_to(cluster, ["a"]).why
    assert zone_warnings(cluster) == []


def test_a_zone_is_not_hit_while_a_voter_elsewhere_is_behind():
    reports = zoned("a1 b1 c1")
    reports["a1"].followers[0].state = "snapshot"

    assert "b1" in obstacle_to(cluster_of(reports), ["c"]).why
    assert obstacle_to(cluster_of(reports), ["b"]) is None


@pytest.mark.parametrize(
    ("names", "tie_breaker", "cut", "refused"),
    [
        ("a1 b1 c1", False, "b1-c1", "a"),
        ("a1 a2 b1 b2", True, "b1-b2", "a"),
        ("a1 a2 b1 b2", True, "a2-b2", ""),
        ("a1 a2 b1 b2 c1", False, "a2-b1", ""),
        ("a1 a2 b1 b2 c1", False, "b1-c1", "a"),  # b2 reaches both, but might have the shortest log.
        ("a1 a2 b1 b2 c1", False, "b1-c1 b2-c1", "a"),
    ],
)
def test_a_zone_is_not_hit_if_no_other_voter_reaches_a_quorum(names, tie_breaker, cut, refused):
    reports = zoned(names, tie_breaker=tie_breaker)
    for one, other in (pair.split("-") for pair in cut.split()):
        (link,) = (link for link in reports[one].links if link.member == reports[other].header.member_id)
        link.trouble = "no response within 1 s"
    cluster = cluster_of(reports)

    found = {zone: obstacle.why for zone in cluster.zones if (obstacle := obstacle_to(cluster, [zone]))}

    assert list(found) == list(refused)
    assert all(why.endswith("cannot reach each other") for why in found.values())


def test_a_zone_is_not_hit_while_a_member_sends_no_report():
    reports = zoned("a1 a2 b1 b2 c1")
    without("b2", reports)

    assert obstacle_to(cluster_of(reports), ["c"]).why.startswith("b2 sends no report")


def test_a_site_is_not_hit_while_the_other_cannot_read_the_tie_breaker():
    reports = zoned("a1 b1", tie_breaker=True)
    reports["b1"].tie_breaker.trouble = "timed out"

    assert "b1 cannot read the tie-breaker" in obstacle_to(cluster_of(reports), ["a"]).why
    assert obstacle_to(cluster_of(reports), ["b"]) is None


def test_a_drill_waits_for_votes_that_move_or_are_missing():
    reports = zoned("a1 a2 b1 b2 c1")
    assert obstacle_to(cluster_of(reports), ["c"], voters_min=6).patience_s == VOTES_MOVED_S

    reports["a1"].spares.demoted.extend([2, 4])
    assert obstacle_to(cluster_of(reports), ["c"]).patience_s == VOTES_MOVED_S


def test_zones_of_a_drill_are_chosen_regardless_of_case():
    cluster = cluster_of(zoned("a1 B1 c1"))

    assert chosen_zones(cluster, []) == ("a", "b", "c")
    assert chosen_zones(cluster, ["C ", "b", "c"]) == ("c", "b")


@pytest.mark.parametrize(
    ("names", "zones", "complaint"),
    [("a1 b1 c1", ["d"], "no zone 'd' .* a, b, c$"), ("a1 b1 x1", [""], "no zone ''"), ("x1 x2 x3", [], "no zones")],
)
def test_a_drill_refuses_a_zone_that_does_not_exist(names, zones, complaint):
    with pytest.raises(LabError, match=complaint):
        chosen_zones(cluster_of(zoned(names)), zones)


@pytest.mark.parametrize(
    ("names", "readers", "waiting"),
    [("a1 a2 b1 b2", "", "ab"), ("a1 a2 b1 b2", "a1 b1 b2", "b"), ("a1 a2 b1 c1", "", "a"), ("a1 b1 c1", "", "")],
)
def test_a_fault_waits_for_a_new_probe_by_the_voters_that_would_need_the_tie_breaker(names, readers, waiting):
    earlier, reports = cluster_of(zoned(names, tie_breaker=True)), zoned(names, tie_breaker=True)
    for name in readers.split():
        reports[name].tie_breaker.probed_at += 10

    assert [zone for zone in earlier.zones if outdated_evidence(cluster_of(reports), zone, earlier)] == list(waiting)


@pytest.mark.parametrize(("probed_at", "waits"), [(0, True), (10, False)])
def test_a_fault_also_waits_for_the_probe_that_follows_the_read(probed_at, waits):
    earlier, reports = zoned("a1 b1", tie_breaker=True), zoned("a1 b1", tie_breaker=True)
    earlier["b1"].tie_breaker.probed_at = 0
    reports["b1"].tie_breaker.read_at += 10
    reports["b1"].tie_breaker.probed_at = probed_at

    assert bool(outdated_evidence(cluster_of(reports), "a", cluster_of(earlier))) == waits


@pytest.mark.parametrize(("silent_s", "waiting"), [(1.0, ""), (2.0, "a")])
def test_a_fault_waits_while_a_link_between_the_remaining_voters_is_silent(silent_s, waiting):
    reports = zoned("a1 b1 c1")
    reports["b1"].links[-1].heard = silent_s
    cluster = cluster_of(reports)

    assert [zone for zone in cluster.zones if outdated_evidence(cluster, zone, cluster)] == list(waiting)
