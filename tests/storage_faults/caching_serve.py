"""`raftkv serve` that keeps a start cache even for a small store on a small disk, and renews it often.

python -m tests.storage_faults.caching_serve FLAGS
"""

from __future__ import annotations

import sys
from pathlib import Path

import raftkv
from raftkv.cli import main
from raftkv.lab.cluster import LocalCluster
from raftkv.server.background import start_cache
from raftkv.state.machine import StoreLimits
from raftkv.state.mvcc.start_cache import CACHE_FILE, read_cache
from tests.support import wait_for

COMMAND = (sys.executable, "-m", "tests.storage_faults.caching_serve")
RECORDS, RECORDS_MIN = 2_000, 500
DISK_BYTES = 512 << 20
"""A disk with room for the log and a cache."""
USED = "has saved the decoding"
"""A start logs this if it has used the cache."""


def fill_until_cached(cluster: LocalCluster) -> None:
    """Write about ten groups of pages, and wait until every member has a cache with most of them."""
    with raftkv.connect(list(cluster.endpoints.values()), timeout=20.0) as client:
        client.put_many({f"filler/{number}": b"filler" * 250 for number in range(RECORDS)})
    states = [cluster.data_path(name) / "state" for name in cluster.names]
    wait_for(lambda: all(map(_has_most_records, states)), "every member has a cache")


def _has_most_records(state: Path) -> bool:
    return (state / CACHE_FILE).exists() and read_cache(state).index.entries > RECORDS - RECORDS_MIN // 2


if __name__ == "__main__":
    StoreLimits.__init__.__kwdefaults__["cache_records_min"] = RECORDS_MIN
    start_cache.POLL_INTERVAL_S, start_cache.PAUSE_FACTOR, start_cache.SPARE_BYTES = 0.2, 1, 1 << 20  # type: ignore[misc]
    start_cache.TURN_S, start_cache.OPENING_SHARE = 0.5, 1.0  # type: ignore[misc]
    sys.argv[1:1] = ["serve"]
    main()
