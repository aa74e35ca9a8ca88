"""The doctor's view of zones."""

from __future__ import annotations

from raftkv.diagnosis.doctor.quorum import may_stop
from tests.diagnosis.doctor.reports import cluster_of, healthy, without


def test_absent_member_keeps_the_zone_that_any_other_member_reports() -> None:
    reports = healthy()
    reports["n2"].links[1].zone = "Berlin "
    without("n3", reports)

    assert [one.zone for one in cluster_of(reports).members] == ["", "", "berlin"]


def test_may_stop_checks_all_members_together() -> None:
    cluster = cluster_of(healthy("n1 n2 n3 n4 n5"))

    assert [may_stop(cluster, *cluster.members[:count]).may_stop for count in (1, 2, 3)] == [True, True, False]
