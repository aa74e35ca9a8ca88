"""The findings of `raftkv doctor` about spares, which are learners that replace lost voters by themselves.

`healthy` builds the reports of a healthy cluster, and `without` those with one dead member.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.diagnosis.doctor.spares import next_change, replacements
from raftkv.diagnosis.doctor.summary import examine, summary
from raftkv.diagnosis.why.timeline import merge
from raftkv.pb import report_pb2
from tests.diagnosis.doctor.reports import NOW, REFUSED, cluster_of, healthy, mentions, without
from tests.diagnosis.why.flights import FlightRecordBuilder


def with_spare(**fields: object) -> dict[str, report_pb2.NodeReport]:
    """Three voters, of which n1 leads, and the spare s1."""
    reports = healthy("n1 n2 n3 s1")
    for report in reports.values():
        report.voters[:] = [1, 2, 3]
    known = {"voters": 3, "replace_after": 300, "ready": [4], **fields}
    reports["n1"].spares.CopyFrom(report_pb2.Spares(**known))  # type: ignore[arg-type]
    return reports


@pytest.mark.long
def test_a_cluster_with_a_spare_is_healthy() -> None:
    cluster = cluster_of(with_spare())

    assert examine(cluster) == []
    assert summary(cluster)["spares"] == ["s1"]
    assert [member["role"] for member in summary(cluster)["members"]] == ["leader", "follower", "follower", "spare"]


def test_the_doctor_announces_which_spare_replaces_a_lost_member() -> None:
    gone = report_pb2.Gone(member=3, seconds=181)
    reports = with_spare(gone=[gone], promoted=[4], demoted=[3], wait=119)
    without("n3", reports)
    cluster = cluster_of(reports, {3: REFUSED})

    (finding,) = examine(cluster)

    assert next_change(cluster) == "n3 has been gone for 3 min; s1 replaces it in 2 min"
    assert finding.mend == f"wait: {next_change(cluster)}"


def test_the_doctor_says_which_spare_has_replaced_a_member_that_has_not_come_back() -> None:
    reports = with_spare(ready=[])
    without("s1", reports)
    n1 = FlightRecordBuilder("n1").say(NOW - 720, "voters", 3, promoted=["n3"], demoted=["s1"], gone_s=300.0)
    cluster = cluster_of(reports, {4: REFUSED})

    found = examine(replace(cluster, replaced=replacements(merge([n1.record()]), NOW)))

    assert any(mentions(one.what, "s1", "connection refused", "n3 replaced it", "12 min") for one in found)


def test_a_member_that_has_come_back_no_longer_counts_as_replaced() -> None:
    n1 = FlightRecordBuilder("n1").say(NOW - 720, "voters", 3, promoted=[], demoted=["n3"], gone_s=300.0)
    assert replacements(merge([n1.record()]), NOW) == {"n3": "it lost its vote 12 min ago"}

    n1.say(NOW - 60, "peer", 3, peer="n3", state="connected")

    assert replacements(merge([n1.record()]), NOW) == {}


def test_the_doctor_reports_that_no_spare_is_left() -> None:
    reports = with_spare(ready=[])
    without("s1", reports)

    found = {finding.check: finding.what for finding in examine(cluster_of(reports, {4: REFUSED}))}

    assert mentions(found["spares"], "no spare", "s1")
