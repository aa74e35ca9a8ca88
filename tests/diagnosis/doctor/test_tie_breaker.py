"""The tie-breaker in the reports of `raftkv doctor`.

It is a *record* outside the cluster that lets half of the voters continue, which is called a takeover. A *pair* is a
cluster of two. A drill (`raftkv drill`) injects faults into a running cluster. `healthy` builds the reports of a
healthy cluster, and `without` those with one dead member.
"""

from __future__ import annotations

import pytest

from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.quorum import StopVerdict, may_stop
from raftkv.diagnosis.doctor.summary import examine
from raftkv.diagnosis.doctor.tie_breaker import described
from raftkv.pb import report_pb2
from tests.diagnosis.doctor.reports import DAY_S, NOW, REFUSED, cluster_of, healthy, mentions, without

ADDRESS = "http://10.0.0.9:2379"


def pair(names: str = "n1 n2", **changes: object) -> dict[str, report_pb2.NodeReport]:
    """A healthy cluster whose members can read the record."""
    reports = healthy(names)
    for report in reports.values():
        fields = {"address": ADDRESS, "read_at": NOW, "term": 3, **changes}
        report.tie_breaker.CopyFrom(report_pb2.TieBreaker(**fields))  # type: ignore[arg-type]
        report.last_term = 3
    return reports


def test_a_pair_with_a_tie_breaker_is_healthy_and_may_lose_one_member() -> None:
    cluster = cluster_of(pair())

    assert examine(cluster) == []
    assert cluster.spare == 1
    assert all(may_stop(cluster, member).may_stop for member in cluster.members)


def test_four_members_with_a_tie_breaker_may_lose_two() -> None:
    cluster = cluster_of(pair("n1 n2 n3 n4"))

    assert (cluster.spare, cluster.survives({1, 2}), cluster.survives({1, 2, 3})) == (2, True, False)


def test_an_unreachable_record_is_reported_while_that_is_harmless() -> None:
    reports = pair()
    reports["n2"].tie_breaker.trouble = "connection refused"

    (finding,) = [one for one in examine(cluster_of(reports)) if one.check == "tie-breaker"]

    assert finding.level is Level.WARNING
    assert mentions(finding.what, "n2", "connection refused")
    assert "n2 cannot take over" in finding.why


def test_with_an_unreachable_record_the_advice_is_to_make_it_reachable() -> None:
    """`--force-new-cluster` could lose writes."""
    reports = pair()
    reports["n1"].tie_breaker.trouble = "connection refused"
    reports["n1"].leader = 0
    without("n2", reports)

    found = examine(cluster_of(reports, {2: REFUSED}))

    assert [one.why for one in found if one.check == "tie-breaker"] == ["n1 cannot continue alone"]
    assert [one.mend for one in found if one.check == "quorum"] == [
        f"start n2 again, or make {ADDRESS} reachable, so that the others can continue alone"
    ]


def test_a_pair_whose_record_is_unreachable_is_not_told_to_use_a_tie_breaker() -> None:
    reports = pair()
    for report in reports.values():
        report.tie_breaker.trouble = "connection refused"

    (finding,) = [one for one in examine(cluster_of(reports)) if one.check == "quorum"]

    assert "tie-breaker" not in finding.mend


@pytest.mark.long
def test_nobody_takes_over_if_one_member_cannot_reach_the_record_and_the_other_fails() -> None:
    reports = pair()
    reports["n2"].tie_breaker.trouble = "connection refused"
    cluster = cluster_of(reports)

    assert cluster.spare == 0
    assert (cluster.survives({1}), cluster.survives({2})) == (False, True)


def test_a_member_whose_log_is_older_than_the_record_cannot_take_over() -> None:
    reports = pair(term=9)
    reports["n1"].last_term = 9

    assert cluster_of(reports).successors == {1}


def test_a_leader_that_cannot_write_its_term_is_reported_after_a_while() -> None:
    reports = pair(term=2)
    for report in reports.values():
        report.leader_since = NOW - 3600

    (finding,) = examine(cluster_of(reports))

    assert mentions(finding.what, "record", "term 2", "cluster", "term 3")


def test_the_member_that_was_lost_in_a_takeover_votes_by_itself_after_its_return() -> None:
    reports = pair()
    without("n1", reports)
    reports["n2"].voters[:] = [2]
    reports["n2"].leader = 2

    found = examine(cluster_of(reports, {1: REFUSED}))

    assert (found[0].check, found[0].level) == ("quorum", Level.CRITICAL)
    assert mentions(found[0].mend, "start n1", "automatically")


def test_the_record_does_not_count_for_three_voters() -> None:
    reports = pair("n1 n2 n3")
    without("n3", reports)

    assert cluster_of(reports).spare == 0


def test_a_record_that_the_leader_cannot_create_is_reported_with_the_reason() -> None:
    reports = healthy("n1 n2")
    reason = "--tie-breaker file:///ties is not in use: /ties: Permission denied"
    reports["n1"].tie_breaker.unused = reason
    cluster = cluster_of(reports)

    (finding,) = [one for one in examine(cluster) if one.check == "tie-breaker"]

    assert (finding.level, finding.what) == (Level.WARNING, reason)
    assert described(cluster) == [reason]


def test_show_tells_who_could_take_over() -> None:
    reports = pair(half=[2])
    reports["n1"].tie_breaker.trouble = "timed out"

    assert described(cluster_of(reports)) == [
        ADDRESS,
        "term 3, won by n2",
        "n2 can read it",
        "n1 cannot read it: timed out",
        "if half of the members fail, n2 can take over",
    ]


def test_show_says_that_nobody_serves_if_the_only_voter_is_dead() -> None:
    reports = pair()
    reports["n2"].voters[:] = [1]
    reports["n2"].leader = 0
    without("n1", reports)

    assert mentions(described(cluster_of(reports, {1: REFUSED}))[-1], "no quorum", "no member")


def test_show_says_that_one_voter_does_not_need_the_record() -> None:
    reports = pair()
    without("n2", reports)
    reports["n1"].voters[:] = [1]

    assert mentions(described(cluster_of(reports))[-1], "not needed", "2 or 4", "1")


def test_the_doctor_and_the_tie_breaker_agree_on_whose_loss_ends_the_service() -> None:
    reports = pair()
    reports["n1"].tie_breaker.trouble = "connection refused"
    cluster = cluster_of(reports)

    (finding,) = [one for one in examine(cluster) if one.check == "quorum"]

    assert mentions(finding.what, "n2", "would stop")
    assert described(cluster)[-1].endswith(", n2 can take over")


@pytest.mark.long
def test_with_one_of_four_members_missing_the_doctor_names_those_that_must_not_fail() -> None:
    reports = pair("n1 n2 n3 n4")
    without("n4", reports)
    for name in ("n2", "n3"):
        reports[name].tie_breaker.trouble = "connection refused"

    (finding,) = [one for one in examine(cluster_of(reports, {4: REFUSED})) if one.check == "quorum"]

    assert mentions(finding.what, "n1 must not fail", "n4")


def verdict_on_n1(reports: dict[str, report_pb2.NodeReport]) -> StopVerdict:
    cluster = cluster_of(reports)
    return may_stop(cluster, cluster.members[0])


def with_voters(
    reports: dict[str, report_pb2.NodeReport], count: int, *, wanted: int
) -> dict[str, report_pb2.NodeReport]:
    """Only the first members vote, and the cluster should have `wanted` voters."""
    for report in reports.values():
        del report.voters[count:]
    reports["n1"].spares.voters = wanted
    return reports


@pytest.mark.parametrize("is_running", [True, False], ids=["catching up", "still down"])
def test_may_stop_waits_for_the_restarted_member_of_a_pair(is_running: bool) -> None:
    reports = with_voters(pair(), 1, wanted=2)
    if not is_running:
        without("n2", reports)

    verdict = verdict_on_n1(reports)

    assert (verdict.may_stop, verdict.is_final) == (False, False)
    assert mentions(verdict.why, "1 of 1", "n2", "vote")


@pytest.mark.parametrize("wanted", [0, 3])
def test_may_stop_waits_for_the_third_voter(wanted: int) -> None:
    assert not verdict_on_n1(with_voters(healthy(), 2, wanted=wanted)).is_final


def test_may_stop_waits_until_the_other_member_has_read_the_record() -> None:
    reports = pair()
    reports["n2"].tie_breaker.read_at = 0

    verdict = verdict_on_n1(reports)

    assert (verdict.may_stop, verdict.is_final) == (False, False)
    assert mentions(verdict.why, "2 of 2", "n2", "tie-breaker")


def test_may_stop_waits_for_the_end_of_a_joint_configuration() -> None:
    reports = pair("n1 n2 n3")
    for report in reports.values():
        report.outgoing_voters[:] = [1, 2]

    assert not verdict_on_n1(reports).is_final


def test_may_stop_does_not_wait_for_a_learner_whose_vote_is_unwanted_or_would_not_help() -> None:
    assert verdict_on_n1(with_voters(pair(), 1, wanted=1)).is_final
    assert verdict_on_n1(with_voters(healthy(), 2, wanted=2)).is_final
    assert verdict_on_n1(with_voters(healthy("n1 n2"), 1, wanted=2)).is_final


@pytest.mark.long
@pytest.mark.parametrize("names", ["n1 n2", "n1 n2 n3", "n1 n2 n3 n4"])
def test_every_advice_for_a_record_of_a_later_term_is_to_create_a_new_one(names: str) -> None:
    cluster = cluster_of(pair(names, term=9))

    found = examine(cluster)

    (what,) = [one.what for one in found if one.check == "tie-breaker"]
    assert mentions(what, ADDRESS, "term 9", "term 3")
    assert {one.mend for one in found} == {described(cluster)[-1]} == {f"raftkv tie-breaker set {ADDRESS}"}


@pytest.mark.parametrize("leader", [0, 1], ids=["no quorum", "an old copy of the only voter"])
def test_a_missing_member_should_start_before_a_record_of_a_later_term_is_replaced(leader: int) -> None:
    reports = with_voters(pair(term=9), 1 if leader else 2, wanted=2)
    reports["n1"].leader = leader
    without("n2", reports)

    (finding,) = [one for one in examine(cluster_of(reports)) if one.check == "tie-breaker"]

    assert finding.mend.startswith("start n2 again, which may have later writes; ")
    assert f"raftkv tie-breaker set {ADDRESS}" in finding.mend


@pytest.mark.long
def test_the_replaced_record_that_a_lagging_member_still_reads_is_not_reported() -> None:
    reports = pair("n1 n2 n3")
    reports["n3"].tie_breaker.term, reports["n3"].tie_breaker.read_at = 9, NOW + 1

    assert examine(cluster_of(reports)) == []


@pytest.mark.parametrize(
    ("reports", "checks"),
    [
        (healthy("n1"), ["quorum", "backup"]),
        (healthy("n1 n2"), ["quorum", "backup"]),
        (pair(), ["backup", "drill"]),
    ],
    ids=["one", "two", "two with a tie-breaker"],
)
def test_a_small_cluster_needs_backups_and_needs_drills_if_it_can_fail_over(
    reports: dict[str, report_pb2.NodeReport], checks: list[str]
) -> None:
    for report in reports.values():
        report.memories.backup_at = report.drill.passed_at = NOW - 40 * DAY_S

    assert [one.check for one in examine(cluster_of(reports))] == checks


@pytest.mark.parametrize(("lost", "flag"), [((), ""), (("n2",), " --allow-stale")])
def test_the_advice_for_a_backup_also_works_without_a_quorum(lost, flag):
    reports = healthy("n1 n2")
    for report in reports.values():
        report.memories.backup_at = NOW - 40 * DAY_S
    for name in lost:
        without(name, reports)

    found = examine(cluster_of(reports))

    assert [one.mend for one in found if one.check == "backup"] == [f"raftkv snapshot save FILE{flag}"]
