"""A snapshot that a release has saved restores whole with the plain command, and safely for the clients of that release."""

from __future__ import annotations

from pathlib import Path

import pytest

import raftkv
from raftkv.cli.etcdctl.lease import renewed
from tests.backup.world import caller_at
from tests.rigs import restoring
from tests.versions.clusters import DEADLINE_S, connect, endpoints_of
from tests.versions.conftest import StartCluster
from tests.versions.contents import contents_of, history_of, write_keys
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def test_a_snapshot_of_a_release_keeps_its_history_repeats_no_revision_and_ends_its_leases(
    released: Version, today: Version, start_cluster: StartCluster, tmp_path: Path
) -> None:
    cluster = start_cluster(released, nodes=1)
    write_keys(released, endpoints_of(cluster))
    saved = contents_of(cluster.endpoint("n1"))
    restoring.save(cluster, tmp_path / "snapshot.db", command=released.raftkv)
    with connect(cluster) as kv:
        lost_revision = [kv.put("counter", "lost") for _ in range(5)][-1].revision
    cluster.use_command("n1", today.serve)

    restoring.restore(cluster, tmp_path / "snapshot.db")

    with connect(cluster) as kv, caller_at([cluster.endpoint("n1")]) as caller:
        assert tuple(kv.range(prefix="")) == saved.keys
        assert tuple(kv.range(prefix="", revision=saved.compact_revision)) == saved.oldest
        assert history_of(kv, saved.compact_revision + 1, saved.revision) == saved.history
        assert kv.put("counter", "new").revision > lost_revision
        with pytest.raises(raftkv.Compacted):
            kv.get("counter", revision=lost_revision)
        with pytest.raises(raftkv.Compacted), kv.watch("counter", revision=lost_revision + 1) as watch:
            watch.next(timeout=DEADLINE_S)
        assert set(kv.leases()) == saved.leases.keys()
        assert [renewed(caller, lease, 0).TTL for lease in saved.leases] == [0, 0]
