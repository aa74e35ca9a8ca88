"""Helpers for tests of failing disks."""

from __future__ import annotations

import re

from raftkv.lab.cluster import LocalCluster
from raftkv.system import logs
from tests.support import wait_for

_LOG_LINE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (DEBUG|INFO|WARNING|ERROR|CRITICAL)\s")


def has_ended(cluster: LocalCluster, name: str) -> bool:
    return cluster.process_state(name) in ("crashed", "stopped", "killed")


def wait_for_exit_reason(cluster: LocalCluster, name: str) -> str:
    """Wait until a node has exited by itself, and return the one line that gives the reason. A traceback or any other
    output fails.
    """
    wait_for(lambda: has_ended(cluster, name), f"{name} ends")
    assert cluster.process_state(name) == "crashed", cluster.process_state(name)
    lines = logs.tail(cluster.log_path(name), 200, offset=cluster.state.nodes[name].log_offset)
    strange = [line for line in lines if not _LOG_LINE.match(line)]
    assert len(strange) == 1, lines
    assert strange[0].startswith("Error: "), lines
    return strange[0].removeprefix("Error: ")
