"""The checks by which a drill finds its cluster healthy enough to begin.

A drill (`raftkv drill`) injects faults into a running cluster. docs/glossary.md explains *spare*.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster.probe import NodeAnswer
from raftkv.lab.drill import faults
from raftkv.lab.drill import target as target_module
from raftkv.lab.drill.faults import move_leader
from raftkv.lab.drill.options import DrillError
from raftkv.lab.drill.target import Member, Target, discover, require_healthy
from raftkv.pb import rpc_pb2
from tests.cli.etcdctl.test_member import Lagging
from tests.cli.test_rpc import listening

TARGET = Target(
    cluster_id=1,
    members=tuple(Member(name=f"n{at}", member_id=at, endpoint=f"127.0.0.1:{at}") for at in (1, 2, 3)),
)


def test_a_drill_includes_a_new_member_that_the_first_endpoint_does_not_list_yet() -> None:
    with listening(Lagging()) as endpoint:
        assert discover([endpoint]).names == ["n1", "n2", "n3", "n4"]


def answers(**leaders: int) -> dict[str, NodeAnswer | str]:
    """The leader that each node reports."""
    return {
        name: NodeAnswer(
            member_id=int(name[1:]), leader_id=leader, term=3, revision=1, applied_index=1, version="", bytes_on_disk=0
        )
        for name, leader in leaders.items()
    }


@pytest.mark.long
def test_a_drill_waits_for_an_election_to_end(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = iter([answers(n1=0, n2=0, n3=2), answers(n1=0, n2=2, n3=2), answers(n1=2, n2=2, n3=2)])
    monkeypatch.setattr(target_module.probe, "statuses", lambda _endpoints, **_: next(seen))

    assert require_healthy(TARGET) == "n2"


@pytest.mark.long
@pytest.mark.parametrize(
    ("leaders", "says"),
    [
        ({"n1": 2, "n2": 2, "n3": 0}, "n3 has no leader"),
        ({"n1": 0, "n2": 2, "n3": 0}, "n1, n3 have no leader"),
        ({"n1": 1, "n2": 2, "n3": 2}, "the nodes do not agree on the leader"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_drill_refuses_a_cluster_whose_election_does_not_end(
    monkeypatch: pytest.MonkeyPatch, leaders: dict[str, int], says: str
) -> None:
    monkeypatch.setattr(target_module.probe, "statuses", lambda _endpoints, **_: answers(**leaders))
    monkeypatch.setattr(target_module, "SETTLED_S", 0.1)

    with pytest.raises(DrillError) as refused:
        require_healthy(TARGET)

    assert str(refused.value).endswith(f": {says}")


@pytest.mark.long
def test_the_time_that_a_drill_waits_for_an_election_is_configurable(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = iter([answers(n1=0, n2=0, n3=0)] * 3 + [answers(n1=2, n2=2, n3=2)])
    monkeypatch.setattr(target_module.probe, "statuses", lambda _endpoints, **_: next(seen))
    monkeypatch.setattr(target_module, "SETTLED_S", 0.0)

    assert require_healthy(TARGET, 10.0) == "n2"


def test_a_drill_transfers_leadership_to_a_voter_and_not_to_a_spare(monkeypatch: pytest.MonkeyPatch) -> None:
    moved_to = []

    def call(endpoint: str, _path: str, request: object, *_: object, **__: object) -> rpc_pb2.StatusResponse:
        if isinstance(request, rpc_pb2.MoveLeaderRequest):
            moved_to.append(request.targetID)
        node = int(endpoint.rpartition(":")[2])
        return rpc_pb2.StatusResponse(header=rpc_pb2.ResponseHeader(member_id=node), isLearner=node == 3)

    monkeypatch.setattr(faults, "call", call)

    assert move_leader(TARGET, "n2") == "n1"
    assert moved_to == [1]
