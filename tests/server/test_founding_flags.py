"""Which flags get the note about a second cluster. `tests/docs/test_empty_disks.py` has real nodes.

That is an empty cluster which a member would create by mistake after the loss of its disk. A *note* is the mildest
finding of `raftkv doctor`. docs/glossary.md explains *tie-breaker*. `healthy` builds the reports of a healthy cluster.
"""

from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.config import ServerConfig
from raftkv.diagnosis.doctor.finding import is_healthy
from raftkv.diagnosis.doctor.summary import examine
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.founding_flags import founds_alone, with_founding_flags
from raftkv.system.process import LOCAL_CLUSTER_VARIABLE
from tests.diagnosis.doctor.reports import cluster_of, healthy

OWN, OTHER = ("http://127.0.0.1:1",), ("http://127.0.0.1:2",)


def is_noted(*, join="", members=3, is_restored=False, record=None, **flags):
    config = with_founding_flags(ServerConfig(name="n1", data_dir=Path("n1"), listen_peer_urls=OWN, **flags), join=join)
    node = SimpleNamespace(
        cluster_id=config.cluster_id + is_restored, members=[rpc_pb2.Member(clientURLs=OWN)] * members
    )
    return founds_alone(config, node, record)


@pytest.mark.parametrize(
    "case",
    [
        {},
        {"initial_cluster": {"n1": OWN}},
        {"initial_cluster_state": "new"},
        {"tie_breaker": "file:///ties", "is_restored": True},
        {"tie_breaker": "file:///ties", "record": store_pb2.TieBreaker(address="file:///moved")},
        {"tie_breaker": "file:///ties", "record": store_pb2.TieBreaker()},
    ],
    ids=str,
)
def test_flags_that_cannot_find_the_cluster_get_a_note(case):
    assert is_noted(**case)


@pytest.mark.parametrize(
    "case",
    [
        {"members": 1},
        {"join": OTHER[0]},
        {"initial_cluster": {"n1": OWN, "n2": OTHER}},
        {"initial_cluster_state": "existing"},
        {"tie_breaker": "file:///ties"},
        {"tie_breaker": "file:///ties", "record": store_pb2.TieBreaker(address="file:///ties")},
    ],
    ids=str,
)
def test_a_single_node_and_flags_that_wait_for_the_cluster_get_no_note(case):
    assert not is_noted(**case)


def test_the_note_about_flags_keeps_a_cluster_healthy():
    reports = healthy()
    reports["n1"].settings.founds_alone = True

    findings = examine(cluster_of(reports))

    assert [one.check for one in findings] == ["flags"]
    assert is_healthy(findings)
    assert "RAFTKV_USER" in findings[0].mend  # Without a login, --join would prevent the automatic copy.


@pytest.mark.parametrize(
    ("flags", "is_expected"),
    [
        ({"initial_cluster_state": "new"}, True),
        ({}, False),
        ({"initial_cluster_state": "existing"}, False),
        ({"initial_cluster_state": "new", "initial_cluster": {}}, False),
        ({"initial_cluster_state": "new", "initial_cluster_token": "local"}, False),
    ],
    ids=str,
)
def test_only_the_state_new_of_several_members_outside_a_local_cluster_is_reported(monkeypatch, flags, is_expected):
    monkeypatch.setenv(LOCAL_CLUSTER_VARIABLE, "local")
    config = ServerConfig(name="n1", listen_peer_urls=OWN, **{"initial_cluster": {"n1": OWN, "n2": OTHER}} | flags)

    assert with_founding_flags(config, join="").starts_as_new == is_expected


def test_members_with_the_state_new_get_one_note_and_stay_healthy():
    reports = healthy()
    reports["n1"].settings.starts_as_new = reports["n3"].settings.starts_as_new = True

    (note,) = examine(cluster_of(reports))

    assert "n1, n3" in note.what
    assert "--initial-cluster-state auto" in note.mend
    assert is_healthy([note])
