"""Real nodes with damaged disks in a cluster, with --auto-rebuild=false: damage in use is reported by name, the other
nodes continue, and nothing is lost.

A *place* is a region of a member's files, such as one kind of page. The flight record is a node's own list of
elections and failures. `write` waits for more acknowledged writes of the background load.
"""

from __future__ import annotations

import random
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.failover.load import nodes_agree, write
from tests.small_limits import SEGMENTS, serve_command
from tests.storage_faults.damage import Damage
from tests.storage_faults.donor import FLAGS, MEMBER, copy_tree, fill
from tests.storage_faults.places import Place, places_of
from tests.storage_faults.support import has_ended, wait_for_exit_reason
from tests.support import wait_for

pytestmark = pytest.mark.long

REFUSED = ("identity", "peers", "log: middle", "LMDB leaf page", "LMDB large value")
"""Nearly all bits of these places are in use, at the chosen bytes."""
SERVED = ("flight record", "LMDB free page", "log: unused")


def stop_with(kind: str, cluster: LocalCluster, traffic: Traffic) -> list[Place]:
    """Stop the member when it has such places: a new log segment has no middle part yet."""
    while True:
        cluster.stop(MEMBER)
        if places := [place for place in places_of(cluster.data_path(MEMBER)) if place.kind == kind]:
            return places
        cluster.start([MEMBER])
        write(traffic, 5)


def damage_of(place: Place, rng: random.Random) -> Damage:
    kind = place.kind
    if kind == "LMDB leaf page":
        return Damage(place, place.begin + 12, 3)  # The number of records in the page.
    if kind == "LMDB large value":
        return Damage(place, place.begin + 100, 3)
    return Damage(place, rng.randrange(place.begin, place.end), rng.randrange(8))


def is_ready_or_ended(cluster: LocalCluster) -> bool:
    return has_ended(cluster, MEMBER) or "listening for clients" in "".join(cluster.log_tail(MEMBER, 40))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(
        tmp_path / "cluster",
        proxy=False,
        command=serve_command(SEGMENTS),
        flags=(*FLAGS, "--auto-rebuild=false"),
        with_reaper=True,
    )
    with cluster:
        cluster.up()
        yield cluster


def test_a_node_with_a_damaged_file_names_it_or_serves_correct_data(cluster: LocalCluster, tmp_path: Path) -> None:
    rng = random.Random(11)
    fill(cluster, rng)
    with Traffic(list(cluster.endpoints.values()), writers=1, pause_s=0.02, timeout_s=5.0) as traffic:
        traffic.start()
        for kind in (*REFUSED, *SERVED):
            place = rng.choice(stop_with(kind, cluster, traffic))
            directory = cluster.data_path(MEMBER)
            copy_tree(directory, tmp_path / "healthy")
            damage = damage_of(place, rng)
            damage.inflict(directory)

            cluster.start([MEMBER], wait=False)

            if kind in REFUSED:
                said = wait_for_exit_reason(cluster, MEMBER)
                assert re.search(rf"{re.escape(str(directory))}.* (damaged|cut|record|kind|version)", said), (
                    f"{damage}: {said}"
                )
                shutil.rmtree(directory)
                copy_tree(tmp_path / "healthy", directory)
                cluster.start([MEMBER])
            else:
                wait_for(lambda: is_ready_or_ended(cluster), "the node starts")
                assert not has_ended(cluster, MEMBER), (damage, cluster.log_tail(MEMBER))
            shutil.rmtree(tmp_path / "healthy")
            write(traffic, 5)
        traffic.stop()
        assert traffic.read_back().good
    nodes_agree(cluster)
