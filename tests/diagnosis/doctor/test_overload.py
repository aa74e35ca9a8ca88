"""`raftkv doctor` and the page name the member for which writes are slowed down.

The page is the web interface that every node serves at `/`. `healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

from raftkv.diagnosis.doctor.summary import examine, summary
from tests.diagnosis.doctor.reports import cluster_of, healthy, mentions


def test_slowed_writes_are_blamed_on_the_member_with_the_backlog() -> None:
    reports = healthy()
    reports["n1"].pacing.slowed.add(member=1, share=0.1)
    reports["n1"].pacing.slowed.add(member=3, share=0.8)

    found = summary(cluster_of(reports))

    (finding,) = found["findings"]
    assert mentions(finding["what"], "slowed down", "n3")
    assert [member["slows_writes"] for member in found["members"]] == [False, False, True]


def test_short_waits_are_no_finding() -> None:
    reports = healthy()
    reports["n1"].pacing.slowed.add(member=1, share=0.3)

    assert not examine(cluster_of(reports))


def test_refused_writes_and_a_member_that_is_left_behind_are_findings() -> None:
    reports = healthy()
    reports["n1"].pacing.is_refusing = True
    reports["n2"].pacing.is_left_behind = True

    refused, left = examine(cluster_of(reports))

    assert mentions(refused.what, "refused", "n1")
    assert mentions(left.what, "n2", "does not catch up")
