"""The findings of `raftkv doctor` about broken links, a tie-breaker that refuses writes, and zones that are down.

The tie-breaker is a *record* outside the cluster that lets half of the voters continue. A *hiccup* is a short break of
a link. `healthy` builds the reports of a healthy cluster, and `without` those with one dead member.
"""

import pytest

from raftkv.diagnosis.doctor.cluster import Trouble
from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.summary import examine, summary
from raftkv.diagnosis.doctor.tie_breaker import described
from raftkv.net.hindrance import FailureKind
from tests.diagnosis.doctor.reports import REFUSED, SILENT, cluster_of, healthy, mentions, without
from tests.diagnosis.doctor.zoned import ZonedClusterModel

TOO_EARLY = Trouble("certificate is not yet valid", FailureKind.TLS)


def found(cluster):
    return {one.check: one for one in examine(cluster)}


def cut(reports, one, other, *, is_hiccup=False):
    (link,) = (link for link in reports[one].links if link.member == reports[other].header.member_id)
    link.trouble, link.is_hiccup = "no response within 1 s", is_hiccup
    return cluster_of(reports)


def test_the_doctor_names_the_link_that_the_loss_of_a_zone_would_need():
    finding = found(cut(ZonedClusterModel.of("a1 b1 c1").reports(), "b1", "c1"))["zone"]

    assert finding.what == "the loss of zone a would stop the cluster"
    assert finding.mend == "repair the link between b1 and c1"


def test_a_broken_link_also_counts_without_zones():
    finding = found(cut(healthy(), "n2", "n3"))["quorum"]

    assert (finding.level, finding.mend) == (Level.CRITICAL, "repair the link between n2 and n3")


def test_the_doctor_names_the_link_that_prevents_an_election():
    reports = healthy()
    without("n1", reports)
    reports["n2"].leader = reports["n3"].leader = 0

    assert found(cut(reports, "n2", "n3"))["quorum"].mend.startswith("first repair the link between n2 and n3")


def test_a_link_that_no_loss_of_a_zone_needs_is_only_a_warning():
    cluster = cut(ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5).reports(), "a2", "b1")

    assert (list(found(cluster)), cluster.fatal_zones, cluster.spare) == (["link"], [], 1)


def test_a_hiccup_leaves_the_verdict_green_but_delays_a_deliberate_stop():
    cluster = cut(healthy(), "n2", "n3", is_hiccup=True)

    verdict = may_stop(cluster, cluster.named("n1"))

    assert (cluster.spare, verdict.may_stop, verdict.is_final) == (1, False, False)


def sites_with_a_full_record(**more):
    reports = ZonedClusterModel.of("a1 a2 b1 b2", wanted=4, has_tie_breaker=True, **more).reports()
    for report in reports.values():
        report.tie_breaker.unwritable = "database space exceeded"
    return cluster_of(reports)


def test_a_record_that_refuses_writes_lets_no_site_fail():
    cluster = sites_with_a_full_record()

    assert cluster.fatal_zones == ["a", "b"]
    assert all(mentions(one.mend, "permission", "space", "file:///record") for one in examine(cluster))
    assert "b1 cannot write it: database space exceeded" in described(cluster)


def test_a_record_that_refuses_writes_is_no_reason_to_force_a_new_cluster():
    mend = found(sites_with_a_full_record(down={"b1", "b2"}))["quorum"].mend

    assert mentions(mend, "permission", "file:///record")
    assert "--force-new-cluster" not in mend


@pytest.mark.parametrize(
    ("trouble", "beginning"),
    [
        (TOO_EARLY, "first check the certificates and the clock of n2"),
        (
            Trouble("temporary failure in name resolution", FailureKind.LOOKUP),
            "start n2 or n3 again, or if they run, repair the lookup of the host name of n2",
        ),
        (REFUSED, "start n2 or n3 again"),
        (Trouble("it closed the connection", FailureKind.HUNG_UP), "start n2 or n3 again"),
        (SILENT, "start n2 or n3 again, or if they run, check whether they are paused or cut off"),
    ],
)
def test_visible_causes_precede_the_offer_to_force_a_new_cluster(trouble, beginning):
    reports = healthy()
    without("n2", reports, trouble)
    without("n3", reports)

    mend = found(cluster_of(reports))["quorum"].mend

    assert mend.startswith(beginning)
    assert mentions(mend, "hosts are off, and only then", "n1", "recovery.md#a-quorum-is-lost-for-good")
    assert ("--force-new-cluster" in mend) == (trouble is REFUSED)


@pytest.mark.parametrize(
    ("down", "outage"), [("c1", "zone c is down"), ("b1 b2", "zone b is down"), ("b1 b2 c1", None), ("b1", None)]
)
def test_a_zone_that_is_down_is_the_first_finding(down, outage):
    state = summary(ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5, down=set(down.split())).cluster())
    first = state["findings"][0]

    assert state["zones"]["outage"] == outage
    assert (first["what"] if first["check"] == "zone-down" else None) == outage


def test_a_zone_whose_member_fails_the_tls_handshake_is_not_down():
    reports = ZonedClusterModel.of("a1 b1 c1").reports()
    without("c1", reports, TOO_EARLY)

    assert "zone-down" not in found(cluster_of(reports))


def test_three_of_five_voters_tolerate_a_failure_after_the_advised_cluster_size():
    zoned = ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5, down={"b1", "b2"})
    assert mentions(found(zoned.cluster())["quorum"].mend, "set 5 again", "raftkv cluster-size 3")

    zoned.follow("raftkv cluster-size 3")

    assert zoned.cluster().spare == 1


def test_two_of_three_voters_get_no_advice_to_shrink():
    assert "cluster-size" not in found(ZonedClusterModel.of("a1 b1 c1", down={"c1"}).cluster())["quorum"].mend
