"""Settings of the state machine."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import Membership


@dataclass(frozen=True, kw_only=True, slots=True)
class Bootstrap:
    """The state from which a new node starts, before any log entry is applied.

    All nodes of a new cluster start from the same state. A node that joins starts with the members from its
    configuration, but without voters, and gets the current ones from the log or from a snapshot.
    """

    cluster_id: int
    members: list[rpc_pb2.Member]
    membership: Membership
    removed: frozenset[int] = frozenset()
    """The IDs of removed members."""
    branches: tuple[store_pb2.Branch, ...] = ()
    """The points at which restores have begun a new history (`raftkv.net.timelines`)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreLimits:
    """Limits that determine when the store commits, and how many compacted records it removes at a time."""

    map_bytes: int = 256 << 20
    """Initial size of LMDB's map, which doubles when half full. The file is sparse, so unused parts cost nothing."""
    commit_interval_s: float = 1.0
    """Maximum interval between two LMDB commits. Each commit is synced, which slows down the log on the same disk, so
    commits should be rare. A crash loses nothing, because the log contains all entries since the last commit.
    """
    commit_pages: int = 2_000
    """A commit is due when about this many existing pages have changed, because nothing is applied while it writes them."""
    commit_bytes: int = 8 << 20
    """A commit is due when the log entries since the last commit reach this total size. They stay in memory, because
    they must be applied again if LMDB loses its transaction.
    """
    compact_records: int = 100
    """Records that compaction removes at a time, which takes about 1 ms. A request might have to wait that long."""
    cache_records_min: int = 200_000
    """A store with this many records, whose start takes over a second, gets a cache (`mvcc.start_cache`) and is checked
    by a child process (`mvcc.checker`).
    """
