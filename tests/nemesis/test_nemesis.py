"""One round of the nemesis for each kind of fault. `make nemesis` runs as many as there is time for.

A round injects faults into real nodes under load, repairs them, and checks the clients' histories.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.linearizability.history import Operation
from tests.nemesis.faults import FAULTS, SCENARIOS
from tests.nemesis.rounds import play
from tests.rigs.strace import require_strace

pytestmark = pytest.mark.long

DISKS = "disks are slow"
ROUNDS = {
    "processes die": ["kill-one", "kill-leader", "kill-majority", "kill-and-start"],
    "processes hang": ["pause-one", "pause-leader", "pause-majority"],
    "links fail": ["cut-off-leader", "leader-is-deaf", "leader-is-mute", "bridge", "shatter"],
    "all is well, more or less": ["stop-leader", "compact", "delay", "flap", "move-leader"],
    DISKS: ["slow-disk", "hung-disk"],
    "members go and come": ["replace-one", "replace-leader"],
    "members are missing": ["remove-one", "learner"],
}


@pytest.fixture(scope="module")
def carried() -> list[Operation]:
    """Writes of unknown outcome, which may still be applied in another round."""
    return []


@pytest.mark.parametrize("kind", ROUNDS)
def test_histories_are_linearizable_and_nodes_agree_under_random_faults(
    cluster: LocalCluster, carried: list[Operation], kind: str
) -> None:
    if kind == DISKS:
        require_strace()
    result = play(cluster, kind.replace(" ", "-"), faults=ROUNDS[kind], carried=carried, longest_hold_s=1.0)

    carried += result.unknown
    assert result.problem is None, f"{result.did}: {result.problem}"
    assert sum(operation.known for operation in result.history) >= 200


def test_ttls_end_on_time_after_a_stop_of_all_members(cluster: LocalCluster, carried: list[Operation]) -> None:
    result = play(cluster, "time", faults=["long-stop"], single=True, carried=carried, longest_hold_s=0.5)

    carried += result.unknown
    assert result.problem is None, f"{result.did}: {result.problem}"
    assert result.expired_count > 0


def test_every_fault_occurs_in_a_scenario() -> None:
    assert {fault for faults in SCENARIOS.values() for fault in faults} == set(FAULTS)
