"""The leases whose keys a full store may evict (delete early); see `raftkv.server.space.eviction`.

The ID of a lease is its only mark, so snapshots and backups keep it. These IDs are negative, and all
others that etcd or raftkv generate are positive.
"""

from __future__ import annotations

from typing import Final

EVICTABLE_LEASES: Final = range(-0x6E71C8 << 40, -0x6E71C7 << 40)
ENDLESS_S: Final = 100 * 365 * 86400
"""The TTL for evictable keys that do not expire. The leader revokes such a lease if it needs space and has no keys."""
SMALL_BYTES_MAX: Final = 16 << 10
"""An almost full store refuses larger evictable values, and Django's cache drops them. Smaller ones can be state that a
program relies on: a rate limit that lists the times of 1,000 requests has 9 kB.
"""
