"""The findings of `raftkv doctor` about continuous backups and their archives.

`healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

import pytest

from raftkv.diagnosis.doctor.backups import in_words, state_of
from raftkv.diagnosis.doctor.summary import examine
from tests.diagnosis.doctor.reports import NOW, cluster_of, healthy

CURRENT = {"archive": "/backups", "reported_at": NOW - 1, "stored_at": NOW - 2, "restored_at": NOW - 3}


@pytest.mark.long
@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({}, []),
        ({"problems": ["the disk is full"]}, ["the backup in /backups has a problem: the disk is full"]),
        ({"problems": ["full"], "reported_at": NOW - 35}, ["the backup in /backups had a problem 35.0 s ago: full"]),
        ({"restored_at": NOW - 3 * 3600}, ["no restore of the backup was proven for 3 hours"]),
        ({"restored_at": 0}, ["no restore of the backup was proven yet"]),
        ({"stored_at": 0, "restored_at": 0}, ["the backup in /backups lacks a base"]),
        (
            {"reported_at": NOW - 600, "stored_at": NOW - 600, "problems": ["outdated"]},
            ["the backup in /backups lacks the writes of the last 10 minutes"],
        ),
    ],
    ids=["current", "problem", "silent", "unproven", "never proven", "running without a base", "stopped"],
)
def test_doctor_judges_the_report_of_a_backup(status: dict[str, object], expected: list[str]) -> None:
    reports = healthy()
    reports["n2"].backups.add(**CURRENT | status)

    assert [finding.what for finding in examine(cluster_of(reports))] == expected


@pytest.mark.long
def test_doctor_names_every_archive_that_can_be_restored() -> None:
    reports = healthy()
    unusable = ({"archive": "s3://none", "stored_at": 0}, {"archive": "/moved", "problems": ["it is gone"]})
    for status in ({}, {"archive": "s3://b", "stored_at": NOW - 4}, *unusable):
        reports["n2"].backups.add(**CURRENT | status)

    assert [line.partition(";")[0] for line in in_words(cluster_of(reports)).splitlines()] == [
        "the backup in /backups lacks at most the last 2.0 s",
        "the backup in s3://b lacks at most the last 4.0 s",
    ]


@pytest.mark.parametrize(
    ("status", "lack"),
    [
        ({"stored_at": NOW - 3 * 3600}, "the writes of the last 3 hours"),
        ({"is_damaged": True}, "objects that a restore needs"),
        (
            {"stored_at": NOW + 3600, "stored_revision": 2},
            "the writes since an unknown time, because a clock was wrong",
        ),
    ],
    ids=["behind", "damaged", "in the future"],
)
def test_a_good_archive_does_not_hide_a_bad_one(status, lack):
    reports = healthy()
    reports["n2"].backups.add(**CURRENT)
    reports["n2"].backups.add(**CURRENT | {"archive": "s3://b"} | status)

    assert [finding.what for finding in examine(cluster_of(reports))] == [f"the backup in s3://b lacks {lack}"]
    assert [state["archive"] for state in state_of(cluster_of(reports))["archives"]] == ["/backups", "s3://b"]
