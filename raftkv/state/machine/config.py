"""Settings of the state machine."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Membership


@dataclass(frozen=True, kw_only=True, slots=True)
class Bootstrap:
    """The state from which a new node starts, before any log entry is applied.

    All nodes of a new cluster start from the same state. If a node joins an existing cluster, its state begins with the
    members from its configuration, but does not contain yet which members vote. The joining node then gets the current
    members and voters from the log or from a snapshot.
    """

    cluster_id: int
    members: list[rpc_pb2.Member]
    membership: Membership
    removed: frozenset[int] = frozenset()


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreLimits:
    """Limits that determine when the store commits, and how many compacted records it removes at a time."""

    map_bytes: int = 256 << 20
    """Initial size of LMDB's map, which doubles when it is half full. Unused parts of the map take neither memory nor
    disk space, because the file is sparse.
    """
    commit_interval_s: float = 1.0
    """Maximum interval between two LMDB commits. Each commit is synced, which slows down the log on the same disk, so
    commits should be rare. After a crash, no log entry is lost, because the log still contains all entries since the
    last commit.
    """
    commit_operations: int = 8_000
    """A commit is due when this number of operations have been applied since the last commit. Removals of compacted
    records have a separate counter with the same limit. The database pages that have changed since the last commit stay
    in memory.
    """
    small_index_pages: int = 8_000
    """While the index has at most this number of pages (about 250,000 versions of keys), `commit_operations` only limits
    removals. Operations cannot change more pages than the index has, so frequent commits would only write the same
    pages again and again. The limit equals `commit_operations`, so that about as many changed pages stay in memory.
    Removals change further pages, so this exception does not apply while compacted records are removed.
    """
    commit_bytes: int = 16 << 20
    """A commit is due when the log entries since the last commit have this total size, in bytes. The log entries since
    the last commit stay in memory, because they must be applied again if LMDB loses its transaction.
    """
    compact_records: int = 100
    """Number of records that one call of `compact_some` processes. One call of `compact_some` takes about 1 ms, and a
    request that needs the same thread might have to wait for it.
    """
