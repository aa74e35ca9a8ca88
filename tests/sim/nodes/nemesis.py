"""Faults of tier two beyond those of tier one: failing disks, crashes during a snapshot, and compactions of the key
space.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.sim.nemesis import Nemesis
from tests.sim.record import Record
from tests.sim.schedule import Schedule
from tests.sim.swarm import ELECTION_TIMEOUT, MS
from tests.sim.world import World


class NodeNemesis(Nemesis):
    def __init__(
        self,
        world: World,
        members: dict[int, Any],
        schedule: Schedule,
        extra: tuple[tuple[str, float], ...],
        compact_keys: Callable[[], None],
        change_members: Callable[[], None] | None,
        record: Record | None,
    ) -> None:
        super().__init__(world, members, schedule, extra=extra, record=record)
        self._compact_keys = compact_keys
        self._change_members = change_members

    def member(self) -> None:
        """Request a membership change: a regular one or a random one."""
        if self._change_members is None:
            super().member()
        else:
            self._change_members()

    def disk_error(self) -> None:
        """The disk fails for good: the process stops by itself and is started again."""
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            self._say(f"the disk of {member} fails")
            member.disk_fails()
            self._world.after(self._world.seldom(4 * ELECTION_TIMEOUT), self._restart, member)

    def sicken(self) -> None:
        """Let a disk hang: these nodes monitor their own health."""
        self.disk_hangs()

    def disk_hangs(self) -> None:
        up = self._up()
        if up:
            member = self._world.rng.choice(up)
            duration = self._world.seldom(2 * ELECTION_TIMEOUT)
            self._say(f"the disk of {member} hangs for {duration // MS} ms")
            member.disk_hangs(duration)

    def crash_installing(self) -> None:
        """Crash a slow node when its snapshot has arrived."""
        up = self._up()
        if up:
            member = min(up, key=lambda member: member.raft.last_index)
            self._say(f"{member} will die of its next snapshot")
            member.dies_installing = True
            self._world.after(self._world.seldom(4 * ELECTION_TIMEOUT), self._restart, member)

    def compact_keys(self) -> None:
        """Compact the key space as a client."""
        self._compact_keys()
