"""Local clusters: real nodes on one host, and faults that are injected from outside.

    raftkv cluster     raftkv demo   raftkv drill   tests   benchmarks
           └───────────────┴──────┬──────┴────────────┴────────┘
                             LocalCluster (local.py)
              state.py  cluster.json: the cluster's processes and ports
              ports.py  free ports, reserved            zone_layout.py  the zone of each node
              nodes.py  flags, logs, readiness          access.py clients of a cluster, with or without TLS
              reaper.py   cleans up after a parent that died
              links.py    rules for the traffic between nodes
                 │ control port
              proxy.py, relay.py  one process through which the nodes connect to each other

Each node is an ordinary process, whose only special flag is ``--peer-dial``, for the proxy. Processes can be killed and
paused, and links delayed or cut in one or both directions, all without root privileges. For comparisons, ``gate.py``
puts the proxy between the nodes of an etcd cluster.

The state of a local cluster is stored in a directory, so commands in other shells can use the same cluster. A process
is identified by its PID and its start time (`raftkv.system.process`), so a signal never reaches an unrelated process.

Not implemented: clock faults; loss, duplication and reordering of single messages; nodes on several hosts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftkv.lab.cluster.local import SERVE, LocalCluster, NodeStatus

__all__ = ["SERVE", "LocalCluster", "NodeStatus"]


def __getattr__(name: str) -> Any:
    """Import names only when they are used, so that the proxy and the reaper start without importing gRPC."""
    if name in __all__:
        from raftkv.lab.cluster import local

        return getattr(local, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
