"""The doctor's advice on memory limits and quotas.

The doctor is the health check `raftkv doctor`. `healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

import pytest

from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.summary import examine
from raftkv.pb import report_pb2, rpc_pb2
from tests.diagnosis.doctor.reports import cluster_of, healthy, mentions


def with_n2(**mebibytes: int) -> dict[str, report_pb2.NodeReport]:
    reports = healthy()
    reports["n2"].storage.MergeFrom(
        report_pb2.Storage(**{f"{name}_bytes": one << 20 for name, one in mebibytes.items()})
    )
    return reports


@pytest.mark.long
@pytest.mark.parametrize(("index", "levels"), [(80, []), (100, [Level.WARNING]), (130, [Level.CRITICAL])])
def test_doctor_warns_before_the_index_outgrows_the_memory_of_a_member(index: int, levels: list[Level]) -> None:
    found = examine(cluster_of(with_n2(index=index, own_memory=512, memory=4096)))

    assert [one.level for one in found] == levels
    assert all(mentions(one.what + one.why, "n2", "512 MiB", "killed") for one in found)


def test_doctor_names_the_memory_as_the_cause_of_an_alarm() -> None:
    reports = with_n2(index=130, own_memory=512, memory=512)
    reports["n2"].alarms.add(memberID=1, alarm=rpc_pb2.NOSPACE)

    (alarm,) = (one for one in examine(cluster_of(reports)) if one.check == "alarm")

    assert mentions(alarm.what + alarm.mend, "NOSPACE", "memory", "more memory")


def test_doctor_advises_the_quota_of_the_cluster_to_a_member_with_a_smaller_one() -> None:
    reports = with_n2(own_quota=4)
    reports["n2"].storage.database_bytes_in_use = 6 << 20

    assert [one.mend for one in examine(cluster_of(reports))] == [f"restart n2 with --quota-backend-bytes {2 << 30}"]
