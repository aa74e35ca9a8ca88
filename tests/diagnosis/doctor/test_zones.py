"""The doctor's view of zones.

A vote is *held back* if the leader does not promote a learner because of its zone. The doctor is the health check
`raftkv doctor`. docs/glossary.md explains *tie-breaker*. `healthy` builds the reports of a healthy cluster, and
`without` those with one dead member.
"""

from __future__ import annotations

import json
import re
from copy import deepcopy
from dataclasses import replace
from itertools import combinations, product

import pytest

from raftkv.cli.diagnosis.doctor import _examine
from raftkv.diagnosis.doctor import zone_advice
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.summary import examine, summary
from tests.diagnosis.doctor.reports import cluster_of, healthy, mentions, without
from tests.diagnosis.doctor.zoned import ZonedClusterModel


def test_absent_member_keeps_the_zone_that_any_other_member_reports() -> None:
    reports = healthy()
    reports["n2"].links[1].zone = "Berlin "
    without("n3", reports)

    assert [one.zone for one in cluster_of(reports).members] == ["", "", "berlin"]


def test_may_stop_checks_all_members_together() -> None:
    cluster = cluster_of(healthy("n1 n2 n3 n4 n5"))

    assert [may_stop(cluster, *cluster.members[:count]).may_stop for count in (1, 2, 3)] == [True, True, False]


def found(cluster):
    return {one.check: one for one in examine(cluster)}


@pytest.mark.parametrize(
    "model",
    [
        ZonedClusterModel.of("a1 b1 c1", "a2"),
        ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5),
        ZonedClusterModel.of("a1 a2 b1 b2", wanted=4, has_tie_breaker=True),
    ],
)
def test_cluster_that_survives_each_zone_is_healthy(model):
    state = summary(model.cluster())

    assert (state["findings"], state["zones"]["any_may_fail"]) == ([], True)


def test_cluster_without_zones_or_in_one_zone_is_not_judged_by_zones():
    one_zone = ZonedClusterModel.of("a1 a2 a3").cluster()

    assert summary(cluster_of(healthy()))["zones"] is summary(one_zone)["zones"] is None
    assert [one.what for one in examine(one_zone)] == ["a1, a2 and a3 are in the same zone (a)"]


@pytest.mark.parametrize(
    ("names", "code", "text"), [("a1 a2 a3", 0, "all are in zone a"), ("a1 a2 b1", 2, "loss of zone a would stop")]
)
def test_pods_of_the_manifest_get_a_finding_only_if_they_have_several_zones(capsys, names, code, text):
    reports = ZonedClusterModel.of(names).reports()
    for report in reports.values():
        for member in report.members:
            member.clientURLs[:] = [f"http://{member.name}.raftkv-peers.default.svc:2379"]

    assert _examine(cluster_of(reports), [], as_json=False) == code
    assert text in capsys.readouterr().out


def test_letter_case_and_outer_spaces_make_no_other_zone():
    cluster = ZonedClusterModel.of("a1 a2 b1", labels={"a1": "Berlin", "a2": "berlin ", "b1": "hamburg"}).cluster()

    assert found(cluster)["zone"].what == "the loss of zone berlin would stop the cluster"


def test_voter_without_a_zone_is_named_and_counts_as_lost_with_each_zone():
    cluster = ZonedClusterModel.of("a1 b1 c1", labels={"c1": ""}).cluster()

    assert cluster.fatal_zones == ["a", "b"]
    assert {found(cluster)[check].mend for check in ("zone", "no-zone")} == {"restart c1 with --zone ZONE"}


def test_the_advice_to_wait_for_a_spare_is_given_once():
    cluster = ZonedClusterModel.of("a1 b1 c1", "c2", down={"c1"}).cluster()
    pods = tuple(replace(one, client_urls=(f"https://{one.name}.raftkv.default.svc:2379",)) for one in cluster.members)

    assert found(replace(cluster, members=pods))["quorum"].mend.count("wait: ") == 1


def test_absent_member_whose_zone_nobody_reports_is_to_be_started():
    findings = found(ZonedClusterModel.of("a1 a2 b1", "c1", labels={"c1": ""}, down={"c1"}).cluster())

    assert "no-zone" not in findings
    assert findings["zone"].mend == "start c1 again"


@pytest.mark.parametrize(
    ("model", "advice"),
    [
        (ZonedClusterModel.of("a1 a2 b1", "c1"), "wait: c1 votes instead of a2 in 50 s"),
        (ZonedClusterModel.of("a1 a2 b1", "c1 c2", down={"c1", "c2"}), "start c1 and c2 again"),
        (ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5, down={"c1"}), "start c1 again"),
        (
            ZonedClusterModel.of("a1 a2 b1 b2 c1", wanted=5, down={"b2"}),
            "start b2 again, or wait: a2 and b2 become spares in 4 min",
        ),
        (ZonedClusterModel.of("a1 a2 b1", "c1", replace_after_s=0), "raftkv cluster-size --replace-after 5m"),
        (ZonedClusterModel.of("a1 a2 a3 b1 c1", wanted=0), "raftkv cluster-size 3"),
        (ZonedClusterModel.of("a1 a2 b1 b2", "c1", wanted=0), "raftkv member promote c1"),
    ],
)
def test_advice_is_the_least_harmful_step(model, advice):
    assert found(model.cluster())["zone"].mend == advice


def test_waiting_for_a_replacement_is_advised_only_if_each_zone_may_fail_afterwards():
    elsewhere, beside = (
        found(ZonedClusterModel.of("a1 b1 c1", spare, down={"c1"}).cluster()) for spare in ("a2", "c2")
    )

    assert elsewhere["quorum"].mend == "start c1 again"
    assert mentions(beside["quorum"].mend, "start c1 again, or wait", "c2 replaces it")


def test_may_stop_does_not_wait_for_a_vote_that_is_held_back():
    reports = ZonedClusterModel.of("a1 b1 c1", "a2", wanted=5).reports()
    reports["a1"].spares.held_back.append(4)
    cluster = cluster_of(reports)

    assert may_stop(cluster, cluster.named("a1"), cluster.named("a2")).may_stop
    assert may_stop(cluster, cluster.named("a1"), cluster.named("b1")).is_final


def test_voters_on_one_host_are_not_replaced_if_a_vote_moves_to_another_zone():
    reports = ZonedClusterModel.of("a1 a2 b1", "c1").reports()
    reports["a2"].machine.id = reports["a1"].machine.id

    assert found(cluster_of(reports))["machine"].mend.startswith("wait: c1 votes")


def test_zone_must_not_fail_if_the_other_one_cannot_read_the_tie_breaker():
    reports = ZonedClusterModel.of("a1 a2 b1 b2", wanted=4, has_tie_breaker=True).reports()
    reports["b1"].tie_breaker.trouble = reports["b2"].tie_breaker.trouble = "not mounted"
    cluster = cluster_of(reports)

    assert cluster.fatal_zones == ["a"]
    assert found(cluster)["zone"].mend == "make file:///record reachable"


@pytest.mark.parametrize(
    ("spares", "down", "advice"),
    [
        ("a2 a3", set(), "add a member in zone b or c, or: raftkv cluster-size 3"),
        ("a2 a3 b2", {"b2"}, "start b2 again"),
    ],
)
def test_doctor_says_which_votes_are_held_back(spares, down, advice):
    reports = ZonedClusterModel.of("a1 b1 c1", spares, wanted=5, down=down).reports()
    reports["a1"].spares.held_back[:] = [4, 5]
    cluster = cluster_of(reports)

    finding = found(cluster)["held-back"]

    assert mentions(finding.what, "only 3", "not 5", "a2 and a3")
    assert finding.mend == advice


@pytest.mark.parametrize(
    ("labels", "held", "told", "code"),
    [({}, [4], "held back", 0), ({"a2": ""}, [], "a2 has no zone", 0), ({"c1": ""}, [], "c1 has no zone", 2)],
)
def test_notes_about_zones_fail_no_script_while_each_zone_may_fail(labels, held, told, code, capsys):
    reports = ZonedClusterModel.of("a1 b1 c1", "a2", wanted=3 + len(held), labels=labels).reports()
    reports["a1"].spares.held_back[:] = held
    cluster = cluster_of(reports)

    assert _examine(cluster, [], as_json=False) == code
    text = capsys.readouterr().out
    assert told in text
    assert text.startswith("healthy") == (code == 0)
    assert _examine(cluster, [], as_json=True) == code
    assert json.loads(capsys.readouterr().out)["healthy"] == summary(cluster)["healthy"] == (code == 0)


def small_clusters(layout):
    leader, *others = layout.split()
    voter_sets = [voters for count in range(len(others) + 1) for voters in combinations(others, count)]
    for voters, down, wanted, after_s, has_tie_breaker in product(
        voter_sets, [(), *combinations(others, 1)], (0, 2, 3, 5), (0, 300), (False, True)
    ):
        yield ZonedClusterModel([leader, *others], {leader, *voters}, set(down), {}, wanted, after_s, has_tie_breaker)


@pytest.mark.long
@pytest.mark.parametrize("layout", ["a1 a2 a3", "a1 a2 b1 b2", "b1 a1 a2 a3", "a1 a2 a3 b1 c1", "a1 a2 b1 b2 c1"])
def test_each_zone_may_fail_after_any_advice_was_followed(layout):
    for model in small_clusters(layout):
        cluster = model.cluster()
        if cluster.has_quorum and cluster.has_zones:
            assert model.survives_each_zone() == (not cluster.fatal_zones), model
        if not cluster.has_quorum or model.survives_each_zone():
            continue
        for advice in re.split("[;,] or ", zone_advice.to_survive(cluster)):
            followed = deepcopy(model)
            followed.follow(advice)
            assert followed.survives_each_zone(), f"{model}: {advice}"
