"""The doctor and `raftkv top` name a sick member, and the cause.

The doctor is the health check `raftkv doctor`. A drill (`raftkv drill`) injects faults into a running cluster.
`healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

import pytest
from rich.console import Console

from raftkv.cli.diagnosis.top_view import Screen
from raftkv.diagnosis.doctor.summary import examine, summary
from raftkv.pb.report_pb2 import Lag, NodeReport
from tests.diagnosis.doctor.reports import DAY_S, NOW, cluster_of, healthy, mentions


@pytest.mark.long
@pytest.mark.parametrize(
    ("own", "cause"),
    [
        ({"pacing": {"applying": 35}}, "has not applied"),
        ({"pacing": {"applying": 0}}, "network"),
        ({"severity": "stuck", "reasons": ["the disk has not responded for 35.00 s"]}, "the disk has not responded"),
    ],
)
def test_the_doctor_and_top_name_the_cause_of_a_lag(own, cause):
    reports, screen, console = healthy(), Screen(), Console(width=300, record=True)
    reports["n1"].lags.add(member=3, seconds=35)
    reports["n3"].MergeFrom(NodeReport(**own))

    screen.add(cluster_of(reports))
    console.print(screen.draw())

    (lag,) = [one.what for one in examine(cluster_of(reports)) if one.check == "lag"]
    assert mentions(lag, "n3", "35", "behind", cause)
    rows = [line for line in console.export_text().splitlines() if " follower " in line]
    assert [("healthy" in row, cause in row) for row in rows] == [(True, False), (False, True)]


def test_two_followers_with_a_backlog_leave_a_quorum_but_no_redundancy():
    reports = healthy()
    reports["n1"].lags.extend(Lag(member=node, seconds=5) for node in (2, 3))

    found = summary(cluster_of(reports))

    assert (found["has_quorum"], found["spare"], found["findings"][0]["level"]) == (True, 0, "critical")


@pytest.mark.parametrize(("error_s", "word"), [(7200, "ahead"), (-7200, "behind")])
def test_only_the_clock_that_differs_from_the_majority_is_blamed(error_s, word):
    reports = healthy()
    reports["n1"].clock = NOW + error_s

    found = summary(cluster_of(reports))

    assert [[text.split()[-1] for text in one["symptoms"]] for one in found["members"]] == [[word], [], []]
    assert "the clock of n1," in found["findings"][0]["mend"]


@pytest.mark.parametrize(("usual_s", "named"), [(0, ["n3"]), (0.4, [])])
def test_a_slow_link_is_blamed_only_if_the_others_are_fast(usual_s, named):
    reports = healthy()
    for name, report in reports.items():
        for link in report.links:
            link.ping = 0.6 if name == "n3" or link.member == 3 else usual_s

    found = summary(cluster_of(reports))

    assert [one["name"] for one in found["members"] if one["symptoms"]] == named
    assert [one["what"][:2] for one in found["findings"]] == named


@pytest.mark.long
@pytest.mark.parametrize(("far", "named"), [(1, ["n1"]), (3, [])])
def test_a_moderate_distance_is_a_finding_only_for_the_leader(far, named):
    reports = healthy()
    for report in reports.values():
        for link in report.links:
            link.ping = 0.1 if far in (report.header.member_id, link.member) else 0

    assert [one.what[:2] for one in examine(cluster_of(reports))] == named


@pytest.mark.long
def test_a_crash_loop_is_named_while_the_member_runs():
    reports = healthy()
    reports["n2"].memories.crashes, reports["n3"].memories.crashes = 3, 4

    found = summary(cluster_of(reports))

    assert [one["name"] for one in found["members"] if one["symptoms"]] == ["n3"]
    assert [mentions(one["what"], "n3", "crashed") for one in found["findings"]] == [True]


@pytest.mark.parametrize("error_days", [40, -40])
def test_one_wrong_clock_makes_no_backup_or_drill_overdue(error_days):
    reports = healthy()
    reports["n1"].clock += error_days * DAY_S
    for report in reports.values():
        report.ClearField("drill")
        report.memories.since, report.memories.backup_at = report.clock, 0

    assert [one.check for one in examine(cluster_of(reports))] == ["clock"]
