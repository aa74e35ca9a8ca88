"""Run a node of etcd whose peers connect to it through a gate, so that a benchmark can cut links between etcd's nodes.

    python -m benchmarks.failover.etcd_node n1=PORT,n2=PORT,n3=PORT FLAGS

FLAGS are the flags that `LocalCluster` passes to a node. Each node listens at its own peer URL, but advertises the port
of a proxy to the other nodes. The proxy in front of a node is called the node's gate (`raftkv.lab.cluster.gate`). This
program replaces itself with etcd, so the process ID and the flag `--name` stay the same.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence

from raftkv.lab.cluster.ports import LOOPBACK


def behind_gates(flags: Sequence[str], gates: Mapping[str, str]) -> list[str]:
    """Return the node's flags, in which every advertised peer URL has the port of the node's gate."""
    changed = list(flags)
    name = changed[changed.index("--name") + 1]
    changed[changed.index("--initial-advertise-peer-urls") + 1] = f"http://{LOOPBACK}:{gates[name]}"
    changed[changed.index("--initial-cluster") + 1] = ",".join(
        f"{member}=http://{LOOPBACK}:{port}" for member, port in gates.items()
    )
    return changed


if __name__ == "__main__":
    ports = dict(item.split("=") for item in sys.argv[1].split(","))
    os.execvp("etcd", ["etcd", *behind_gates(sys.argv[2:], ports)])
