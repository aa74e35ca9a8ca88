"""Decides how large the database may become: as large as a quorum of the voters can hold.

    quota    `--quota-backend-bytes`                       ─┬─► `limit_bytes`: new data is refused above it
    memory   the index must fit, or a node cannot start    ─┘
    disk     free space above the watchdog's limit         ───► `room_bytes`: space is freed before it is reached

Each member reports these limits in its *profile* (`raftkv.server.profiles`). The watchdog's limit is
`--watchdog-disk-free`. Space is freed by compacting the history, by evicting cache entries, and by *packing*: merging
half-empty pages of the database, with more or less `PackingLevel` (`raftkv.state.mvcc.compaction.packer`).

A member with less than the quorum warns, but goes on storing every write for as long as it can.

Taking a job from a queue is a write, too. Workers may therefore use a *reserve* beyond `limit_bytes`, and can empty a
full store.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import Final

from raftkv.config import ServerConfig
from raftkv.node import Node
from raftkv.pb.peer_pb2 import Profile
from raftkv.raft import RoleName
from raftkv.server.profiles import Profiles, profile_of
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.compaction.packer import PackingLevel
from raftkv.system.memory_limit import index_bytes_max, memory_limit_bytes

MEMORY_POLL_INTERVAL_S: Final = 10.0
"""Interval at which the memory limit is read again, because a container can be resized while it runs."""
RESERVE_SHARE: Final = 0.1
RESERVE_BYTES_MIN: Final = 32 << 20
"""The database can exceed a small quota by several commits before the alarm is raised."""
PACK_TIGHTLY_AT: Final = 0.97
"""A store that only history fills stays below this share of its limit, and so does not pay for the highest effort."""
PACKING_BYTES: Final = 16 << 20
"""Packing writes up to two commits before it can reuse the pages that it has freed."""


class OwnProfile:
    """Returns this member's current profile when it is called.

    Args:
        free_bytes: returns the free space on its disk.
        lacks_tie_breaker: returns whether it cannot read or write the tie-breaker's record (`raftkv.node.tie_breaker`).
        unreached: returns the members to which its link is broken.
    """

    def __init__(
        self,
        config: ServerConfig,
        machine: StateMachine,
        *,
        free_bytes: Callable[[], int | None],
        lacks_tie_breaker: Callable[[], bool] = bool,
        unreached: Callable[[], list[int]] = list,
    ) -> None:
        self._profile = profile_of(config)
        self._free_bytes_min = config.watchdog_disk_free_bytes
        self._machine = machine
        self._free_bytes = free_bytes
        self._lacks_tie_breaker = lacks_tie_breaker
        self._unreached = unreached
        self._memory_at = -inf

    def __call__(self) -> Profile:
        profile = self._profile
        free_bytes = self._free_bytes()
        if time.monotonic() >= self._memory_at + MEMORY_POLL_INTERVAL_S:
            profile.memory_bytes = memory_limit_bytes()
            self._memory_at = time.monotonic()
        if free_bytes:
            profile.room_bytes = self._machine.bytes_at_commit + max(0, free_bytes - self._free_bytes_min)
        else:  # It is unknown, or `raftkv drill` pretends that the disk is full, which must not cost any history.
            profile.room_bytes = inf
        profile.lacks_tie_breaker = self._lacks_tie_breaker()
        profile.has_users = self._machine.records.users.is_on
        profile.unreached[:] = self._unreached()
        profile.wall_ms = wall_clock_ms()
        return profile


class Capacity:
    """The limits of the cluster, compared with this member's database at its last LMDB commit."""

    def __init__(self, node: Node, machine: StateMachine, profiles: Profiles) -> None:
        self._node = node
        self._machine = machine
        self._profiles = profiles
        self._last_limit_bytes = 0.0
        self.has_spare_space = False
        """Whether the database could double within the limits, and on this member."""
        self.history_bytes = 0.0
        """An estimate of the history that would be compacted to make room. It is 0 in a store that is far from its
        limit.
        """
        self.expects_room = False
        """Whether history may be compacted to make room for any write, and `keeper.SpaceKeeper` has not yet failed to do so."""

    @property
    def quota_bytes(self) -> int:
        return int(self._profiles.reached(lambda one: one.quota_bytes))

    @property
    def memory_bytes(self) -> int:
        # A voter without a profile might be down because it has too little memory.
        return int(self._profiles.reached(lambda one: one.memory_bytes, unknown=min))

    @property
    def room_bytes(self) -> float:
        """The size to which the database can grow before the disks count as almost full."""
        return self._profiles.reached(lambda one: one.room_bytes)

    @property
    def limit_bytes(self) -> float:
        """The size of the database above which new data is refused, because of the quota or the memory."""
        return self.allowed_bytes()

    @property
    def share(self) -> float:
        """The size of the database as a multiple of `limit_bytes`."""
        return self._machine.bytes_in_use / self.limit_bytes

    def usable_bytes(self, sizes: tuple[int, int] | None = None) -> float:
        """Return the size at which writes stop, because of the quota, the memory or the disks.

        `sizes` are those of the database and of its index; by default, at the last commit. The result is never 0.
        """
        return max(1, min(self.room_bytes, self.allowed_bytes(sizes)))

    def allowed_bytes(self, sizes: tuple[int, int] | None = None) -> float:
        """Like `usable_bytes`, whatever the disks."""
        return min(self.quota_bytes, self._fitting_bytes(self.memory_bytes, sizes))

    def gain_bytes(self, size_bytes: int, index_bytes: int) -> float:
        """Return how much of `usable_bytes` the removal of some data frees. If memory is short, only its index counts."""
        usable_bytes = self.usable_bytes()
        if usable_bytes < self._fitting_bytes(self.memory_bytes):
            return size_bytes
        return usable_bytes * index_bytes / index_bytes_max(self.memory_bytes)

    def update(self, *, has_alarm: bool = False) -> None:
        """Update `has_spare_space`, the effort of packing, and the limit that keeps `is_full` cheap. Call it regularly."""
        own = self._profiles.own()
        self._last_limit_bytes = self.limit_bytes
        limit_bytes = min(self._last_limit_bytes, own.room_bytes, self._fitting_bytes(own.memory_bytes))
        self.has_spare_space = own.room_bytes < inf and 2 * self._machine.bytes_in_use < limit_bytes
        effort = self._effort(own.room_bytes, limit_bytes, has_alarm=has_alarm)
        self._machine.upkeep.space_measured(has_spare=self.has_spare_space, effort=effort)

    def _effort(self, room_bytes: float, limit_bytes: float, *, has_alarm: bool) -> PackingLevel | None:
        size_bytes = self._machine.bytes_in_use
        if room_bytes <= self._machine.bytes_at_commit < size_bytes + PACKING_BYTES:
            return None  # The disk is almost full, and the file has few free pages.
        if has_alarm or size_bytes > PACK_TIGHTLY_AT * limit_bytes:
            return PackingLevel.HIGH
        return PackingLevel.LOW if self.has_spare_space else PackingLevel.MEDIUM

    def is_full(self) -> bool:
        """Return whether this member refuses new data even without an alarm. Only the leader does, because the database
        of a follower might lack deletions and compactions.
        """
        size_bytes = self._machine.bytes_in_use
        leads_near_limit = size_bytes > self._last_limit_bytes and self._node.raft.role is RoleName.LEADER
        return leads_near_limit and size_bytes > self.limit_bytes and not self.expects_room

    def is_making_room(self) -> bool:
        """Return whether writes must wait for a compaction, at the leader or at a follower."""
        return self.expects_room and self._machine.bytes_in_use > self._last_limit_bytes and self.share > 1

    def has_reserve(self) -> bool:
        """Return whether workers may still write to a full store."""
        quota_bytes = self.quota_bytes + max(RESERVE_SHARE * self.quota_bytes, RESERVE_BYTES_MIN)
        fitting_bytes = (1 + RESERVE_SHARE) * self._fitting_bytes(self.memory_bytes)
        return self._machine.bytes_in_use < min(quota_bytes, fitting_bytes)

    def _fitting_bytes(self, memory_bytes: int, sizes: tuple[int, int] | None = None) -> float:
        """Return the size of the database at which its index fills this memory, if both grow in proportion."""
        size_bytes, index_bytes = sizes or (self._machine.bytes_in_use, self._machine.index_bytes)
        return size_bytes * index_bytes_max(memory_bytes) / index_bytes if index_bytes else inf
