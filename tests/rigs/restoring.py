"""Saves a snapshot of a local cluster, and restores it on the same hosts with the commands of the manual."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.second_site import RAFTKV
from tests.support import WAIT_S


def save(cluster: LocalCluster, snapshot: Path, *, command: Sequence[str] = RAFTKV) -> None:
    options = ["--endpoints", cluster.endpoint(cluster.wait_for_leader()), f"--command-timeout={WAIT_S:g}s"]
    if cluster.certificates is not None:
        certificate, key = cluster.certificates.client
        options += ["--cacert", str(cluster.certificates.ca), "--cert", str(certificate), "--key", str(key)]
    _run(*command, *options, "snapshot", "save", snapshot)


def restore(cluster: LocalCluster, snapshot: Path) -> None:
    """Kill all members, replace their data, and start them. Clients find them at the old addresses."""
    cluster.kill(*cluster.names)
    for name in cluster.names:
        _restore_member(cluster, name, snapshot)
    cluster.up()


def _restore_member(cluster: LocalCluster, name: str, snapshot: Path) -> None:
    members = ",".join(f"{other}={cluster.peer_url(other)}" for other in cluster.names)
    member = ["--name", name, "--data-dir", str(cluster.data_path(name))]
    member += ["--initial-cluster", members, "--initial-cluster-token", cluster.state.token]
    member += ["--initial-advertise-peer-urls", cluster.peer_url(name)]
    shutil.rmtree(cluster.data_path(name))
    _run(*RAFTKV, "snapshot", "restore", snapshot, *member)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done
