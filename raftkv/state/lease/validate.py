"""etcd's limits for the TTL of a lease.

Source: etcd 3.4 server/lease/lessor.go (MaxLeaseTTL), server/etcdserver/server.go (MinLeaseTTL).
"""

from __future__ import annotations

import math

from raftkv.errors import LEASE_TTL_TOO_LARGE, OutOfRange

TTL_MAX_S = 9_000_000_000


def min_ttl_s(*, election_timeout_ms: int, heartbeat_interval_ms: int) -> int:
    """Return the minimum TTL that is granted, which is long enough for a lease to survive an election."""
    election_heartbeats = election_timeout_ms // heartbeat_interval_ms
    return math.ceil(3 * election_heartbeats // 2 * heartbeat_interval_ms / 1000)


def granted_ttl_s(ttl_s: int, *, min_s: int) -> int:
    """Return the TTL that is granted for a request of `ttl_s`: at least `min_s`, even for 0 and negative values.

    Raises:
        OutOfRange
    """
    if ttl_s > TTL_MAX_S:
        raise OutOfRange(LEASE_TTL_TOO_LARGE)
    return max(ttl_s, min_s)
