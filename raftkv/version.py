"""The versions of raftkv, of etcd's API, and of the cluster."""

from __future__ import annotations

from typing import Final

__version__: str
"""See `raftkv.build_version`. The version is computed on first use, because few commands need it."""

ETCD_API_VERSION: Final = "3.7.1"
"""The etcd version that a node reports. Clients choose features by it, and kubeadm refuses versions below 3.5.24."""

LONG_KEYS: Final = 2
"""From this cluster version on, keys can be longer than LMDB's limit."""
USERS: Final = 3
"""From this cluster version on, users, roles and permissions can be created."""
EQUAL_WORK: Final = 4
"""From this cluster version on, deleted keys also count towards the number of keys that one log entry may process.
Compacted keys do not, because some members might have removed them already.
"""
ETCD_3_7: Final = 5
"""From this cluster version on, the cluster reports etcd 3.7 as the version that all members support."""
SELF_REPAIR: Final = 6
"""From this cluster version on, there are stored settings, several learners, spares, and a tie-breaker."""
ONE_HISTORY: Final = 7
"""From this cluster version on, the IDs of sessions are random, so that two histories of a cluster never share one."""
MEMORY_INDEX: Final = 8
"""From this cluster version on, data files and snapshots have no index, because each member builds it in memory."""
EXPIRY_TIMES: Final = 8
"""From this cluster version on, the TTL of a key also runs while the store is stopped."""
OWN_ANSWERS: Final = 8
"""From this cluster version on, a write in a session gets a small response even if other commands of its log entry have
used up the limit for stored responses.
"""
PROFILES: Final = 9
"""Members that support this cluster version send their limits and clocks to each other. From this version on, the TTL
of a key depends on no single wall clock.
"""
COMPOUND_COMMANDS: Final = 9
"""From this cluster version on, one command increments a counter, or takes or releases a lock."""
JOB_CLAIMS: Final = 10
"""From this cluster version on, the store hands out the jobs of a queue."""
WAITING_FOR_TURNS: Final = 10
"""From this cluster version on, all members let clients wait for a lock with one call."""
EXISTING_KEYS: Final = 11
"""From this cluster version on, only existing keys count as work, and a response that reaches one limit uses up both."""
IDENTIFYING: Final = 11
"""From this cluster version on, all members tell clients their cluster without a login."""
MEMBER_COMMANDS: Final = 12
"""From this cluster version on, a command that only members create is refused if its caller is a client."""
CLOCK_AHEAD: Final = 12
"""From this cluster version on, the replicated clock runs during a backlog, and all members count the renewals in it."""
JUMPS: Final = 13
"""From this cluster version on, the revision can jump ahead without compacting the history."""
CLUSTER_VERSION: Final = 13
"""The highest *cluster version* that this release supports.

The cluster version is a number in the replicated log. It never falls, and rises only when every member supports the
next version (`server/background/versions.py`). The meaning of entries, records and fields depends only on this number,
and never on a member's release, so all members interpret the log in the same way.
"""


def learners_max(cluster_version: int) -> int:
    """Return the maximum number of learners. It is low, because the leader replicates the log to each of them."""
    return 8 if cluster_version >= SELF_REPAIR else 1


def etcd_cluster_version(cluster_version: int) -> str:
    """Return the etcd version that all members support. Releases 0.1 and 0.2 report `3.4`."""
    return "3.7" if cluster_version >= ETCD_3_7 else "3.4"


def etcd_storage_version(cluster_version: int) -> str:
    """Return the storage version that etcd would report for the stored data, such as `3.7.0`."""
    return f"{etcd_cluster_version(cluster_version)}.0"


def __getattr__(name: str) -> str:
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from raftkv.build_version import build_version

    found = globals()[name] = build_version()
    return found
