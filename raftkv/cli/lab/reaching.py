"""Tells the user how to reach the local test cluster of `raftkv cluster`.

It is on free ports, because 2379 might belong to a node that is stopped.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.net.endpoints import DEFAULT_ENDPOINT

if TYPE_CHECKING:
    from raftkv.lab.cluster import LocalCluster

DEFAULT_DIRECTORY: Final = Path(".raftkv/local")
DIRECTORY_VARIABLE: Final = "RAFTKV_LOCAL_DIR"


def directions(cluster: LocalCluster) -> str:
    """Return the address of a running node's status page, and the exports for etcdctl and raftkv."""
    running = [node for name, node in cluster.state.nodes.items() if cluster.process_state(name) == "running"]
    page = [f"# live page: {node.http_url or node.client_url}/" for node in running[:1]]
    return "\n".join([*page, f"{_export(cluster, 'ETCDCTL_')} ETCDCTL_API=3", _export(cluster, "RAFTKV_")])


def local_cluster_advice(error: str) -> str:
    """Return what to add to an error if nothing listens at the default endpoint, but a local cluster runs."""
    directory = Path(os.environ.get(DIRECTORY_VARIABLE) or DEFAULT_DIRECTORY)
    if f"{DEFAULT_ENDPOINT}: connection refused" not in error.lower() or not os.path.isdir(directory):
        return ""

    from raftkv.lab.cluster import LocalCluster
    from raftkv.lab.errors import LabError

    try:
        cluster = LocalCluster.load(directory)
        if not any(map(cluster.pid, cluster.names)):
            return ""
        return f"; to use the local cluster in {directory}, run: {_export(cluster, 'RAFTKV_')}"
    except LabError:  # The directory has no cluster.
        return ""


def _export(cluster: LocalCluster, prefix: str) -> str:
    variables = {f"{prefix}ENDPOINTS": ",".join(cluster.endpoints.values())}
    if cluster.certificates is not None:
        variables |= cluster.certificates.variables(prefix)
    return "export " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
