"""Small values for the thresholds of raftkv, so that a short run reaches the mechanisms that begin at some size.

    with small_limits(SIZES): ...                   # in this process
    with production(serve_command()) as site: ...   # in real nodes

A new threshold gets a row here. A limit that refuses requests does not, because clients would notice it.
"""

from __future__ import annotations

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from types import ModuleType
from unittest.mock import patch

from raftkv.cli import main

SIZES, SCANS, SEGMENTS, START_CACHE, VOTES = "sizes", "scans", "segments", "start-cache", "votes"
CACHE_RECORDS_MIN = 500

TABLE: dict[str, dict[str, dict[str, float]]] = {
    SIZES: {
        "client.bulk": {"CHUNK_ROWS": 8},
        "client.pages:Pages": {"page": 4},
        "client.scheduling.job_search": {"PAGE": 8, "PAGE_MIN": 2},
        "client.transport.leader_search": {"WRITES_BEFORE": 4},
        "client.watches.watch_task": {"BUFFER_BYTES_MAX": 20_000},
        "node.compaction": {"STEP_ENTRIES_MIN": 8},
        "node.kept_log": {"STATE_BYTES_MIN": 1, "WRITE_BYTES_MIN": 200, "FILE_BYTES": 4000},
        "node.requests.cost_scheduler": {
            "TURN_COST": 100,
            "ALONE_COST": 50,
            "CHEAP_COST": 12,
            "SHORT_ESTIMATE_COST": 40,
        },
        "state.replicated_limits": {"KEYS_DELETED_MAX": 20, "SLICE_BYTES": 4000, "WORK_SLICE_KEYS": 2},
        "server.calls.ranges": {"SLICE_KEYS": 4, "SLICES_AT_ONCE": 2},
        "server.handover": {"FEW_CONNECTIONS": 0, "CONNECTION_S": 0.3},
        "server.services.batches": {"JOB_GETS_MAX": 4},
        "server.services.kv": {"PIECES_MIN_BYTES": 1000},
        "server.services.watch": {"WAKES_PER_ITERATION": 2, "RESPONSES_PER_ITERATION": 2},
        "state.machine.application": {"OPERATIONS_PER_STEP": 1},
        "state.machine.compound": {"COUNTED_KEYS_MAX": 4, "CANDIDATES_MAX": 4},
        "state.machine.config:StoreLimits": {"compact_records": 10},
        "state.machine.plain_puts": {"MANY_COMMANDS": 2},
        "state.machine.records": {"SESSIONS_PER_SLICE": 2},
        "state.machine.state_machine": {"LARGE_ANSWER_BYTES": 1000},
        "state.machine.write_cost": {"SLICE_KEYS": 2, "SIZES_MAX": 2},
        "state.mvcc.bulk_deletions": {"DELETIONS_MIN": 1},
        "state.mvcc.change_search": {"CHANGED_KEYS_MAX": 10},
        "state.mvcc.commands": {"SLICES_PER_STEP": 1},
        "state.mvcc.compaction.rounds": {"ROUND_RECORDS": 20, "RUN_KEYS": 4},
        "state.mvcc.creation_order": {"RANGE_KEYS_MIN": 1, "RANGES_MAX": 2, "PREFIXES_MAX": 4, "DELETIONS_MAX": 2},
        "state.mvcc.free_jobs": {"SLICE_KEYS": 2, "RANGE_KEYS_MIN": 2},
        "state.mvcc.hashing": {"SLICE_ENTRIES": 50},
        "state.mvcc.history": {"SAMPLE_RECORDS": 2},
        "state.machine.short_reads": {"RANGES_MAX": 2},
        "state.mvcc.large_values": {"LARGE_BYTES": 16},
        "state.mvcc.lease_changes": {"CHANGES_MAX": 2},
        "state.mvcc.leases": {"KNOWN_MAX": 2, "CHECKS_MAX": 3, "CHECKED_KEYS_MIN": 1, "OUTSIDERS_MAX": 1},
        "state.mvcc.reading": {"COUNTED_KEYS": 2},
        "state.mvcc.selection": {"SLICE_KEYS": 2, "FEW_KEYS": 2},
        "state.mvcc.short_ranges": {"SHORT_KEYS": 8, "SHORT_QUEUE_KEYS": 4, "SHORT_BYTES": 4000, "SHORT_BLOCKS": 24},
        "state.mvcc.sorted_keys": {"CHUNK_KEYS_MAX": 4},
        "state.mvcc.sparse_ranges": {
            "MEMORY_BYTES_MAX": 40_000,
            "LIST_BYTES_MAX": 600,
            "RETIRED_KEYS": 2,
            "RECENT_REVISIONS": 20,
        },
        "state.mvcc.store": {"DEFERRED_KEYS_MIN": 1, "DELETIONS_AT_A_TIME": 1, "RECENT_BYTES_MAX": 3000},
        "state.mvcc.work_limit": {"STEP_KEYS": 1},
        "state.watch.hub": {"AT_ONCE_MAX": 2},
        "state.watch.limits:WatchLimits": {"slice_records": 8, "deliveries_per_step": 4, "events_gathered": 4},
    },
    VOTES: {"node.membership.spares": {"SETTLE_S": 0.4}},
    SEGMENTS: {"storage:WalOptions": {"segment_bytes": 128 << 10}},
    # The pauses of a scan follow its CPU time, so the simulator cannot use this section.
    SCANS: {"server.background.deleted_keys": {"DELETIONS_MIN": 100}},
    # A child process writes the cache, so the simulator cannot use this section.
    START_CACHE: {
        "state.machine.config:StoreLimits": {"cache_records_min": CACHE_RECORDS_MIN},
        "server.background.start_cache": {
            "POLL_INTERVAL_S": 0.2,
            "TURN_S": 0.5,
            "OPENING_SHARE": 1.0,
            "PAUSE_FACTOR": 1,
            "SPARE_BYTES": 1 << 20,
        },
    },
}
"""By section: the constants of a module of raftkv, or the defaults of a class's keyword arguments."""


def serve_command(*sections: str) -> tuple[str, ...]:
    """Return `raftkv serve` with these sections of the table, by default with all."""
    return sys.executable, "-m", "tests.small_limits", ",".join(sections or TABLE)


@contextmanager
def small_limits(*sections: str) -> Iterator[None]:
    """Use these sections of the table until the block ends. Raises KeyError for a threshold that raftkv lacks."""
    # A module that was first imported within the block would keep its copy of a small value.
    pkgutil.resolve_name("raftkv.startup.node_process")
    rows = [(pkgutil.resolve_name(f"raftkv.{at}"), row) for section in sections for at, row in TABLE[section].items()]
    with ExitStack() as stack:
        for owner, row in rows:
            for name, value in row.items():
                if isinstance(owner, ModuleType):
                    for module in _modules_with(owner, name):
                        stack.enter_context(patch.object(module, name, value))
                else:
                    defaults = owner.__init__.__kwdefaults__
                    stack.callback(defaults.__setitem__, name, defaults[name])
                    defaults[name] = value
        yield


def _modules_with(owner: ModuleType, name: str) -> list[ModuleType]:
    """Return the module that defines a constant, and those that have imported it."""
    value = vars(owner)[name]
    loaded = [module for path, module in list(sys.modules.items()) if path.startswith("raftkv.")]
    return [owner, *(one for one in loaded if vars(one).get(name) is value and _imports(one, owner, name))]


@cache
def _imports(module: ModuleType, owner: ModuleType, name: str) -> bool:
    return bool(re.search(rf"from {owner.__name__} import (\([^)]*|.*)\b{name}\b", inspect.getsource(module)))


def serve() -> None:
    """Run a node. The arguments of this process are the sections, separated by commas, and the node's flags."""
    sections = sys.argv[1].split(",")
    sys.argv[1] = "serve"
    with small_limits(*sections):
        main()


if __name__ == "__main__":
    serve()
