"""A member that returns without its data, or with an older copy, has lost votes and entries and must not take part.

An incarnation is the number of a node's start. `write` waits for more acknowledged writes of the background load.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.failover.load import write
from tests.storage_faults.conftest import Start
from tests.storage_faults.support import wait_for_exit_reason
from tests.support import copy_data_dir, wait_for

pytestmark = pytest.mark.long


@contextmanager
def writes_unknown_to(cluster: LocalCluster, absent: str, *, count: int = 100) -> Iterator[None]:
    """Acknowledge writes that `absent` does not receive, then stop all nodes. At the end all these writes must be
    there.
    """
    cluster.stop(absent)
    with Traffic(list(cluster.endpoints.values()), pause_s=0.0, timeout_s=5.0) as traffic:
        traffic.start()
        write(traffic, count)
        traffic.stop()
        cluster.stop(*(name for name in cluster.names if name != absent))
        yield
        cluster.wait_for_leader()
        verdict = traffic.read_back()
        assert verdict.good, verdict


def has_met_all(cluster: LocalCluster, name: str, *, incarnation: int) -> bool:
    """Whether a node has recorded the identity of the two others' data, for one of them with its current
    incarnation.
    """
    file = cluster.data_path(name) / "peers.json"
    marks = json.loads(file.read_text())["peers"].values() if file.exists() else ()
    return len(marks) == 2 and any(mark["incarnation"] == incarnation for mark in marks)


def test_a_member_whose_disk_was_emptied_does_not_vote_again(start_cluster: Start) -> None:
    """n1 and n2 have acknowledged writes that n3 lacks. If the emptied n1 voted for n3, both would be a majority
    without these writes.
    """
    cluster = start_cluster()
    wait_for(lambda: has_met_all(cluster, "n3", incarnation=1), "n3 meets the others")
    with writes_unknown_to(cluster, "n3"):
        shutil.rmtree(cluster.data_path("n1"))

        cluster.start(["n1", "n3"], wait=False)

        assert "it has lost its data" in wait_for_exit_reason(cluster, "n1")
        assert cluster.leader() is None
        cluster.start(["n2", "n3"])


@pytest.mark.rotated
@pytest.mark.parametrize("copied_from", ["n1", "n3"])
def test_a_member_with_an_older_copy_of_its_disk_does_not_vote_again(
    start_cluster: Start, tmp_path: Path, copied_from: str
) -> None:
    """The refusal must not depend on which member opens the connection, so the copy is tried on n3 and on n1."""
    cluster = start_cluster()
    old, other = (copied_from, "n3" if copied_from == "n1" else "n1")
    cluster.stop(old)
    copy_data_dir(cluster.data_path(old), tmp_path / "copy")
    cluster.start([old])
    wait_for(lambda: has_met_all(cluster, other, incarnation=2), f"{other} meets {old} again")
    with writes_unknown_to(cluster, other):
        shutil.rmtree(cluster.data_path(old))
        copy_data_dir(tmp_path / "copy", cluster.data_path(old))

        cluster.start([old, other], wait=False)

        assert "an older copy of its data" in wait_for_exit_reason(cluster, old)
        assert cluster.leader() is None
        cluster.start(["n2", other])
