"""The findings of `raftkv doctor` about nodes that serve different data under one cluster ID.

`raftkv.lineage` defines *lineage* and *mark*. `healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

from raftkv.diagnosis.doctor.summary import examine
from raftkv.lineage import Lineage, LogSummary, Term
from tests.diagnosis.doctor.reports import cluster_of, healthy, mentions


def with_history(report, mark, *, commit_index=100, **fields):
    lineage = Lineage((Term(1, 1, 1), Term(50, 3, mark)))
    claim = LogSummary(lineage=lineage, term=3, last_index=commit_index, commit_index=commit_index, **fields)
    report.claim.CopyFrom(claim.message())


def test_the_doctor_describes_the_side_of_the_first_endpoint_and_names_the_other():
    reports = healthy()
    for name, mark in {"n1": 7, "n2": 7, "n3": 8}.items():
        with_history(reports[name], mark, is_serving=True)
    reports["n3"].applied_index = 500
    del reports["n3"].members[:2]
    reports["n1"].refusals.add(member=3, reason="term 3 had two different leaders", has_diverged=True)

    cluster = cluster_of(reports)

    (found,) = [one for one in examine(cluster) if one.check == "lineage"]
    assert mentions(found.what, "split brain", "n1", "n3 (http://10.0.0.3:2380)", "term 3")
    assert [member.name for member in cluster.members if member.answer] == ["n1", "n2"]


def test_the_doctor_names_a_removed_member_that_still_serves():
    reports = healthy()
    reports["n2"].other_histories.add(member=9, name="old", peer_urls="http://old:2380", reason="their logs differ")

    (found,) = examine(cluster_of(reports))

    assert mentions(found.what, "split brain", "n2", "old (http://old:2380)", "their logs differ")


def test_a_follower_that_reports_after_its_leader_is_no_split_brain():
    reports = healthy()
    with_history(reports["n1"], 7, is_serving=True, is_leader=True)
    with_history(reports["n2"], 7, commit_index=120, is_serving=True)

    assert examine(cluster_of(reports)) == []


def test_another_history_without_a_leader_is_no_split_brain():
    reports = healthy()
    with_history(reports["n1"], 7, is_serving=True)
    with_history(reports["n3"], 8)

    assert cluster_of(reports).split_brain is None
