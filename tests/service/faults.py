"""Faults of a service's active host and of its store. Each lasts for a `with` block, and is then repaired."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from raftkv.lab.cluster import LocalCluster
from tests.service.hosts import Host

OF_HOST = ("switchover", "server-killed", "wrapper-killed", "wrapper-stopped", "host-dead", "host-cut")
OF_ZONE = ("zone-dead", "zone-cut")
OF_STORE = ("store-killed", "store-paused")
ENDING_THE_WRAPPER = ("switchover", "server-killed", "wrapper-killed", "host-dead", "zone-dead")


@contextmanager
def fault(kind: str, host: Host, cluster: LocalCluster) -> Iterator[None]:
    """A host is in the zone of its name. The repair starts no wrapper."""
    members = cluster.in_zone(host.name) if kind in OF_ZONE else cluster.names
    with ExitStack() as repair:
        match kind:
            case "switchover":
                host.wrapper.terminate()
            case "server-killed":
                host.crash_server()
            case "wrapper-killed":
                host.wrapper.kill()
            case "wrapper-stopped":
                host.wrapper.send_signal(signal.SIGSTOP)
                repair.callback(host.wrapper.send_signal, signal.SIGCONT)
            case "host-dead" | "zone-dead":
                host.kill()
            case "host-cut" | "zone-cut":
                host.network.is_cut = True
                repair.callback(setattr, host.network, "is_cut", False)
        match kind:
            case "zone-dead" | "store-killed":
                cluster.kill(*members)
                repair.callback(cluster.start, members)
            case "zone-cut" | "store-paused":  # To all others, a paused member is as silent as one behind a cut.
                cluster.pause(*members)
                repair.callback(cluster.resume, *members)
        yield
