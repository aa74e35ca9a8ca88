"""Data that has no branches is restored or forced by today's code, and gets them after its upgrade."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from raftkv.errors import Compacted
from raftkv.net.timelines import BUMP, FORCE
from tests.versions.clusters import (
    DEADLINE_S,
    assert_same_data,
    connect,
    kill_and_start_with,
    start_with,
    wait_for_cluster_version,
)
from tests.versions.releases import only

pytestmark = [pytest.mark.long, only("7182cf2")]


def run(version, *words):
    return subprocess.run([*version.raftkv, *map(str, words)], capture_output=True, text=True, timeout=DEADLINE_S)


def restore(cluster, snapshot, versions, *flags):
    """Restore each member with its version in `versions`."""
    cluster.kill(*filter(cluster.pid, cluster.names))
    members = ",".join(f"{name}={cluster.peer_url(name)}" for name in cluster.names)
    for name, version in zip(cluster.names, versions, strict=True):
        shutil.rmtree(cluster.data_path(name))
        done = run(
            version,
            *("snapshot", "restore", snapshot, "--name", name, "--data-dir", cluster.data_path(name), *flags),
            *("--initial-cluster", members, "--initial-advertise-peer-urls", cluster.peer_url(name)),
            *("--initial-cluster-token", cluster.state.token),
        )
        assert done.returncode == 0, done.stderr


def assert_that_a_watch_finds_the_next_restore(cluster, today, snapshot):
    wait_for_cluster_version(cluster.endpoints.values(), today.cluster_version)
    assert_same_data(cluster)
    with connect(cluster) as kv, kv.watch("k") as watch:
        kv.maintenance.snapshot(snapshot)
        kv.put("k", "lost")
        watch.next(timeout=DEADLINE_S)

        restore(cluster, snapshot, [today] * len(cluster.names))
        cluster.start()

        with pytest.raises(Compacted, match="the store has gone back to revision"):
            watch.next(timeout=DEADLINE_S)
        assert kv.get("k").text == "saved"


def test_members_of_both_versions_run_on_data_that_either_has_restored(released, today, start_cluster, tmp_path):
    cluster = start_cluster(released)
    with connect(cluster) as kv:
        kv.put("k", "saved")
        assert_same_data(cluster)
        kv.maintenance.snapshot(tmp_path / "old.db")

    restore(cluster, tmp_path / "old.db", [released, today, today], *BUMP.split())
    cluster.use_command("n2", released.serve)
    for name in ("n1", "n3"):
        cluster.use_command(name, today.serve)
    cluster.start()

    assert_same_data(cluster)
    kill_and_start_with(cluster, today)
    assert_that_a_watch_finds_the_next_restore(cluster, today, tmp_path / "new.db")


def test_a_force_of_old_data_ends_no_watch_that_has_lost_nothing(released, today, start_cluster, tmp_path):
    cluster = start_cluster(released, nodes=1)
    with connect(cluster) as kv, kv.watch("k") as watch:
        kv.put("k", "old")
        watch.next(timeout=DEADLINE_S)
        cluster.kill("n1")

        cluster.use_command("n1", [*today.serve, "--force-new-cluster"])
        cluster.start()

        kv.put("k", "saved")
        assert [(event.text, event.item.version) for event in watch.next(timeout=DEADLINE_S)] == [("saved", 2)]
    cluster.use_command("n1", today.serve)
    assert_that_a_watch_finds_the_next_restore(cluster, today, tmp_path / "new.db")


def test_the_advice_for_a_bump_of_old_data_works(released, today, start_cluster, tmp_path):
    cluster = start_cluster(released, nodes=1)
    with connect(cluster) as kv:
        kv.put("k", "saved")
    cluster.kill("n1")
    urls = ("--listen-client-urls", f"http://{cluster.endpoint('n1')}", "--listen-peer-urls", cluster.peer_url("n1"))
    refusal = run(today, "serve", "--name", "n1", "--data-dir", cluster.data_path("n1"), *urls, *FORCE.split())
    assert "raftkv snapshot save --data-dir, and then raftkv snapshot restore" in refusal.stderr

    assert run(today, "snapshot", "save", "--data-dir", cluster.data_path("n1"), tmp_path / "old.db").returncode == 0
    restore(cluster, tmp_path / "old.db", [today], *BUMP.split())
    start_with(cluster, today, "n1")

    with connect(cluster) as kv:
        assert kv.status().revision > 1_000_000_000
    assert_that_a_watch_finds_the_next_restore(cluster, today, tmp_path / "new.db")
