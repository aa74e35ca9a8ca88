"""One failing disk call: the node stops with one line, the cluster continues, and nothing is lost. `make disk-errors`
tries every call.

The *driver* is a program that makes all disk operations of a node in a fixed order. `load` keeps writing during its
block, and then checks that no acknowledged write is missing. `write` waits for a number of further writes.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.failover.load import load, write
from tests.rigs.strace import require_strace
from tests.storage_faults.disk_errors import fail_driver, fail_node, points
from tests.storage_faults.driver import donate
from tests.storage_faults.faulty_serve import COMMAND, faults_path
from tests.storage_faults.support import wait_for_exit_reason

pytestmark = pytest.mark.long

FAULTS = (
    "fdatasync:error=EIO:when=1",
    "fdatasync:error=EIO:when=10+",
    "pwrite64:error=EIO:when=40",
    "fsync:error=EIO:when=1",
)
EVERY = 12
"""Only every so many calls of the driver are tried."""


@pytest.mark.parametrize("faults", [FAULTS], ids=["a call each"])
def test_a_node_stops_on_a_disk_error_and_the_cluster_continues(tmp_path: Path, faults: tuple[str, ...]) -> None:
    require_strace()
    cluster = LocalCluster.create(tmp_path / "cluster", proxy=False, command=COMMAND, with_reaper=True)
    with cluster:
        cluster.up()
        with load(cluster) as traffic:
            for number, fault in enumerate(faults):
                name = cluster.names[number % 3]
                cluster.stop(name)
                faults_path(cluster.data_path(name)).write_text(fault)

                cluster.start([name], wait=False)

                said = wait_for_exit_reason(cluster, name)
                assert "Input/output error" in said, (fault, said)
                write(traffic, 100)
                faults_path(cluster.data_path(name)).unlink()
                cluster.start([name])


def test_an_error_at_any_disk_call_stops_the_node_and_loses_no_write(tmp_path: Path) -> None:
    """This includes the first start: a node that fails while it creates its databases must be able to start again."""
    require_strace()
    donated = tmp_path / "donated"
    donate(donated)
    (tmp_path / "counted").mkdir()
    chosen = points(tmp_path / "counted", every=EVERY)
    assert {call for call, _ in chosen} == {"fsync", "fdatasync", "pwrite64"}

    for call, number in chosen:
        fail_driver(tmp_path / f"{call}{number}", donated, call, number)


@pytest.mark.rotated
@pytest.mark.parametrize(("call", "number"), [("fdatasync", 5), ("fdatasync", 11), ("pwrite64", 6), ("pwrite64", 12)])
def test_a_node_starts_again_after_a_disk_error_in_its_first_start(tmp_path: Path, call: str, number: int) -> None:
    require_strace()
    with (
        LocalCluster.create(tmp_path / "cluster", nodes=1, proxy=False, command=COMMAND, with_reaper=True) as cluster,
        Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.0, timeout_s=20.0) as traffic,
    ):
        assert fail_node(cluster, traffic, call, number), f"{call} {number} was never reached"


def test_a_single_node_acknowledges_no_write_that_its_disk_refused(tmp_path: Path) -> None:
    """The log calls fdatasync only after a pause, in which it has saved the commit index without a sync."""
    require_strace()
    with (
        LocalCluster.create(tmp_path / "cluster", nodes=1, proxy=False, command=COMMAND, with_reaper=True) as cluster,
        Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.15, timeout_s=20.0) as traffic,
    ):
        cluster.up()
        cluster.stop(cluster.names[0])
        for call, number in (("fdatasync", 10), ("pwrite64", 45)):
            is_reached = fail_node(cluster, traffic, call, number, writes=500)
            assert is_reached, f"{call} {number} was never reached"
        assert traffic.counts.acknowledged > 20
