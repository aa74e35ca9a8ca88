"""`raftkv doctor` advises pods only what a StatefulSet allows, and hosts nothing about Kubernetes."""

from __future__ import annotations

import pytest

from raftkv.diagnosis.doctor.summary import examine
from raftkv.pb.report_pb2 import NodeReport
from tests.diagnosis.doctor.reports import REFUSED, cluster_of, healthy, mentions, without
from tests.diagnosis.doctor.zoned import ZonedClusterModel

NEW_VOLUME = (
    "only if raftkv doctor --may-stop raftkv-2 agrees, run kubectl -n shop delete pvc/data-raftkv-2 pod/raftkv-2"
)


def named(count: int) -> dict[str, NodeReport]:
    return healthy(" ".join(f"raftkv-{number}" for number in range(count)))


def as_pods(reports: dict[str, NodeReport]) -> dict[str, NodeReport]:
    for report in reports.values():
        for member in report.members:
            member.clientURLs[:] = [f"https://{member.name}.raftkv-peers.shop.svc:2379"]
    return reports


def advice(reports: dict[str, NodeReport], *missing: int) -> str:
    for number in missing:
        without(f"raftkv-{number}", reports)
    return "\n".join(one.mend for one in examine(cluster_of(reports, {number + 1: REFUSED for number in missing})))


def on_one_host(reports: dict[str, NodeReport]) -> dict[str, NodeReport]:
    for report in reports.values():
        report.machine.id = "one"
    return reports


def test_pods_on_one_node_get_another_node_and_keep_their_peer_urls() -> None:
    assert advice(as_pods(on_one_host(named(3)))) == f"add a Kubernetes node, and move raftkv-2 there: {NEW_VOLUME}"


def test_members_on_one_host_get_another_peer_url() -> None:
    assert advice(on_one_host(named(3))).startswith("raftkv member replace raftkv-2 --peer-urls=http://ELSEWHERE")


@pytest.mark.parametrize(("missing", "surplus"), [((3, 4), "raftkv-3"), ((4,), "raftkv-4")])
def test_pods_that_a_scale_down_has_ended_are_removed(missing: tuple[int, ...], surplus: str) -> None:
    text = advice(as_pods(named(5)), *missing)

    assert mentions(text, "lowered the replicas", f"raftkv member remove {surplus}", f"delete pvc data-{surplus}")
    assert "member replace" not in text


def test_a_missing_pod_below_a_running_one_is_not_removed() -> None:
    text = advice(as_pods(named(11)), 2)

    assert mentions(text, "kubectl -n shop describe pod raftkv-2", NEW_VOLUME)
    assert "member remove" not in text


def test_a_missing_host_gets_no_advice_for_pods() -> None:
    assert advice(named(5), 4) == "start raftkv-4 again, or: raftkv member replace raftkv-4 --wait 10m"


def test_a_pod_that_has_added_itself_and_never_started_gets_no_flags() -> None:
    reports = as_pods(named(4))
    for report in reports.values():
        report.voters[:] = [1, 2, 3]
        report.members[3].ClearField("name")
        report.members[3].ClearField("clientURLs")

    assert mentions(advice(reports, 3), "log of its pod", "raftkv member remove 4")


def test_a_single_pod_gets_more_replicas() -> None:
    assert advice(as_pods(named(1))) == "raise the replicas of the StatefulSet"


@pytest.mark.parametrize(
    ("model", "words"),
    [
        (ZonedClusterModel.of("a1 a2 b1"), "third zone: add a Kubernetes node there"),
        (ZonedClusterModel.of("a1 b1 c1", labels={"c1": ""}), "label topology.kubernetes.io/zone"),
    ],
)
def test_pods_get_their_zones_from_their_nodes(model: ZonedClusterModel, words: str) -> None:
    text = advice(as_pods(model.reports()))

    assert words in text
    assert "--zone" not in text
