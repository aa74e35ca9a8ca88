"""Nodes that keep a start cache even for a small store on a small disk, and renew it often."""

from __future__ import annotations

from pathlib import Path

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.state.mvcc.start_cache import CACHE_FILE, read_cache
from tests.small_limits import CACHE_RECORDS_MIN, START_CACHE, serve_command
from tests.support import wait_for

COMMAND = serve_command(START_CACHE)
RECORDS = 2_000
DISK_BYTES = 512 << 20
"""A disk with room for the log and a cache."""
USED = "has saved the decoding"
"""A start logs this if it has used the cache."""


def fill_until_cached(cluster: LocalCluster, **credentials: str) -> None:
    """Write about ten groups of pages, and wait until every member has a cache with most of them."""
    with raftkv.connect(list(cluster.endpoints.values()), timeout=20.0, **credentials) as client:
        client.put_many({f"filler/{number}": b"filler" * 250 for number in range(RECORDS)})
    states = [cluster.data_path(name) / "state" for name in cluster.names]
    wait_for(lambda: all(map(_has_most_records, states)), "every member has a cache")


def _has_most_records(state: Path) -> bool:
    return (state / CACHE_FILE).exists() and read_cache(state).index.entries > RECORDS - CACHE_RECORDS_MIN // 2
