"""The versions of raftkv, of etcd's API, and of the cluster."""

from __future__ import annotations

from typing import Final

__version__: str
"""See `raftkv.build_version`. The version is computed on first use, because few commands need it."""

ETCD_API_VERSION: Final = "3.7.1"
"""The etcd version that a node reports. Clients choose features by it, and kubeadm refuses versions below 3.5.24."""
ETCD_CLUSTER_VERSION: Final = "3.7"
"""The etcd version that all members support."""
ETCD_STORAGE_VERSION: Final = "3.7.0"
"""The storage version that etcd would report for the stored data."""

OLDEST_RELEASE: Final = "0.15"
"""The last minor release. It and its patch releases are the oldest that can share a cluster with this one."""

LONG_KEYS: Final = 2
"""From this cluster version on, keys can be longer than LMDB's limit."""
EQUAL_WORK: Final = 4
"""From this cluster version on, deleted keys also count towards the number of keys that one log entry may process.
Compacted keys do not, because some members might have removed them already.
"""
SELF_REPAIR: Final = 6
"""From this cluster version on, there are stored settings, several learners, spares (learners that replace lost
voters), and a tie-breaker (`raftkv.raft.tie_breaker`).
"""
ONE_HISTORY: Final = 7
"""From this cluster version on, the IDs of sessions (`raftkv.state.machine.sessions`) are random, so that a cluster and
its restored copy never share one.
"""
OWN_ANSWERS: Final = 8
"""From this cluster version on, a write in a session gets a small response even if other commands of its log entry have
used up the limit for stored responses.
"""
EXISTING_KEYS: Final = 11
"""From this cluster version on, only existing keys count towards the keys that one log entry may process, and a
response that reaches one of an entry's two limits, for keys and for bytes, uses up both.
"""
MEMBER_COMMANDS: Final = 12
"""From this cluster version on, a command that only members create is refused if its caller is a client."""
JUMPS: Final = 13
"""From this cluster version on, the revision can jump ahead after a restore without compacting the history."""
OLDEST_GIVE_WAY: Final = 14
"""From this cluster version on, sessions and auth tokens fit into the memory of the smallest member, because the oldest
ones are removed.
"""
CLUSTER_VERSION_MIN: Final = 14
"""The highest cluster version of `OLDEST_RELEASE`. A leader raises a lower one before it appends any other command.

The first state of a cluster still has version 1, because a member that joins replays the log from there.
"""
CLUSTER_VERSION: Final = 14
"""The highest *cluster version* that this release supports.

The cluster version is a number in the replicated log. It never falls, and rises only when every member supports the
next version (`server/background/versions.py`). The meaning of entries, records and fields depends only on this number,
and never on a member's release, so all members interpret the log in the same way.
"""


LEARNERS_MAX: Final = 8
"""The number of learners that all members support. It is low, because the leader replicates the log to each of them."""


def __getattr__(name: str) -> str:
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from raftkv.build_version import build_version

    found = globals()[name] = build_version()
    return found
