"""Replacing a member of a local cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.members import replace_member
from raftkv.lab.errors import LabError
from tests.support import WAIT_S


@pytest.mark.long
def test_a_node_can_be_replaced_by_a_new_member(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True) as cluster:
        cluster.up()
        with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
            kv.put("before", "there", timeout=WAIT_S)

        old, new = replace_member(cluster, "n2")

        assert old != new
        with raftkv.connect(cluster.endpoint("n2")) as kv:
            ids = {member.id for member in kv.members(timeout=WAIT_S)}
            assert new in ids
            assert old not in ids
            item = kv.get("before", timeout=WAIT_S)
            assert item is not None
            assert item.text == "there"


@pytest.mark.long
def test_replacing_the_only_member_is_refused_and_it_keeps_running(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", nodes=1, proxy=False, with_reaper=True) as cluster:
        cluster.up()

        with pytest.raises(LabError, match="n1 could not be replaced: etcdserver: re-configuration failed"):
            replace_member(cluster, "n1")
        with pytest.raises(LabError, match="no node 'n7'"):
            replace_member(cluster, "n7")

        assert cluster.wait_for_leader() == "n1"
