"""Automatic compaction (`--auto-compaction-mode`, `--auto-compaction-retention`, `--limit-history`).

    `periodic`    keeps the history of a period, and compacts every hour, or once per period if the period is shorter.
    `revision`    keeps the history of a number of revisions, and compacts every five minutes.

Compaction because of the database's size is in `raftkv.server.space`.

Only the leader compacts, by the flags of a quorum (`raftkv.server.profiles`).

In the mode `periodic`, every node records the store's revision ten times between two
compactions. A new leader reads from the store which revision was compacted last, and continues from there. A node loses
its list of past revisions when it restarts. If all nodes restart, a compaction can therefore be late by up to one
retention time.

A restore makes the revision skip many numbers, which leaves a *gap* (`raftkv.state.mvcc.gaps`). Plans count writes, so
they use *positions*: revisions without the gaps.

After a compaction, `raftkv.state.mvcc.compaction` removes the compacted records from disk.

Source: etcd's server/etcdserver/api/v3compactor.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from typing import Protocol

from raftkv.errors import Compacted, RequestError
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.server.profiles import Profiles
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.gaps import Gaps

log = logging.getLogger("raftkv.server")

HOUR_S = 3600.0
BY_REVISION_S = 300.0
SAMPLES_PER_INTERVAL = 10
"""Number of times that a node records the store's revision between two compactions."""
CHANGE_S = 5.0
"""Timeout of a command that the node proposes by itself."""
FLAGS_POLL_INTERVAL_S = 1.0
EARLY_S = 0.002
"""A timer can fire this much before its time."""


class Plan(Protocol):
    """Decides which revision to compact, and when to compact it."""

    poll_interval_s: float
    """Interval in seconds at which `due` must be called."""

    def due(self, now_s: float, revision: int, compacted: int, *, leads: bool) -> int:
        """Return the revision up to which the leader should compact now; 0 if no compaction is due.

        `now_s` is monotonic, `revision` is the current revision, and `compacted` the last compacted one.
        """
        ...

    def done(self, now_s: float) -> None:
        """Record that a revision was compacted."""
        ...


class Periodic:
    """Plans compactions that keep the history of a fixed period, such as the last hour."""

    def __init__(self, retention_s: float) -> None:
        assert retention_s > 0, f"retention of {retention_s} s"
        self._retention_s = retention_s
        self._interval_s = min(retention_s, HOUR_S)
        self.poll_interval_s = self._interval_s / SAMPLES_PER_INTERVAL
        self._seen: deque[tuple[float, int]] = deque()
        """Past revisions with the times at which they were seen: those within the retention, and up to two older ones.
        """
        self._next_s = -inf

    def due(self, now_s: float, revision: int, compacted: int, *, leads: bool) -> int:
        self._seen.append((now_s, revision))
        old_s = now_s - self._retention_s
        while len(self._seen) > 2 and self._seen[2][0] <= old_s:
            self._seen.popleft()
        old = [seen for at_s, seen in islice(self._seen, 2) if at_s <= old_s]
        if not old or now_s < self._next_s:
            return 0
        # Nodes record the store's revision at different times. The revision that the leader has compacted can therefore
        # lie between two revisions that a follower has recorded.
        if compacted >= (old[-1] if leads else old[0]):
            self.done(now_s)
            return 0
        return old[-1]

    def done(self, now_s: float) -> None:
        # Without the subtraction, a slightly early call of `due` would delay the next compaction by `poll_interval_s` seconds.
        self._next_s = now_s + self._interval_s - self.poll_interval_s / 2


class ByRevision:
    """Plans compactions that keep the history of a fixed number of revisions."""

    poll_interval_s = BY_REVISION_S

    def __init__(self, retention: int) -> None:
        assert retention > 0, f"retention of {retention} revisions"
        self._retention = retention

    def due(self, now_s: float, revision: int, compacted: int, *, leads: bool) -> int:
        target = revision - self._retention
        return target if target > max(compacted, 0) else 0

    def done(self, now_s: float) -> None:
        pass


@dataclass(frozen=True, slots=True)
class Retention:
    """The history that the cluster keeps. Infinity means no limit."""

    seconds: float = inf
    revisions: float = inf

    @staticmethod
    def of(profiles: Profiles) -> Retention:
        return Retention(
            profiles.agreed(lambda one: one.retention_s),
            profiles.agreed(lambda one: one.retention_revisions),
        )

    def plans(self) -> list[Plan]:
        plans: list[Plan] = []
        if self.revisions < inf:
            plans.append(ByRevision(int(self.revisions)))
        if self.seconds < inf:
            plans.append(Periodic(self.seconds))
        return plans


def positions_of(machine: StateMachine) -> tuple[int, int]:
    """Return the positions of the current and the last compacted revision."""
    return machine.gaps.position_of(machine.revision), machine.gaps.position_of(machine.compact_revision)


async def keep_compacting(node: Node, machine: StateMachine, profiles: Profiles) -> None:
    """Follow the plans of the cluster's retention until the node stops. They begin again if the retention changes."""
    retention = Retention()
    due_at: dict[AutoCompaction, float] = {}

    def follow(plan: Plan) -> AutoCompaction:
        revisions = partial(positions_of, machine)
        return AutoCompaction(node, plan, revisions=revisions, clock=time.monotonic, gaps=lambda: machine.gaps)

    while not node.stopped.done():
        if (agreed := Retention.of(profiles)) != retention:
            retention = agreed
            due_at = {follow(plan): -inf for plan in retention.plans()}
        now_s = time.monotonic()
        for compaction, at_s in due_at.items():
            if at_s <= now_s + EARLY_S:
                await compaction.poll()
                due_at[compaction] = time.monotonic() + compaction.poll_interval_s
        await asyncio.sleep(min([now_s + FLAGS_POLL_INTERVAL_S, *due_at.values()]) - time.monotonic())


class AutoCompaction:
    """Compacts while this node is the leader. Followers keep their plans up to date, because they might take over.

    `revisions` returns the current and the last compacted revision, and `clock` the time in seconds.
    """

    def __init__(
        self,
        node: Node,
        plan: Plan,
        *,
        revisions: Callable[[], tuple[int, int]],
        clock: Callable[[], float],
        gaps: Callable[[], Gaps] = Gaps,
    ) -> None:
        self._gaps = gaps
        self._node = node
        self._plan = plan
        self._revisions = revisions
        self._clock = clock
        self.poll_interval_s = plan.poll_interval_s

    async def poll(self) -> None:
        """Compact the history if this node is the leader and a compaction is due."""
        leads = self._node.raft.role is RoleName.LEADER
        target = self._plan.due(self._clock(), *self._revisions(), leads=leads)
        if not target or not leads:
            return
        target = self._gaps().revision_at(target)
        try:
            await compact(self._node, target)
        except Compacted:
            log.debug("revision %d is already compacted", target)
        except RequestError as error:  # If a compaction fails, the next check repeats it.
            log.info("history before revision %d could not be compacted yet: %s", target, error)
            return
        else:
            log.info("history before revision %d is compacted", target)
        self._plan.done(self._clock())


async def compact(node: Node, revision: int) -> None:
    command = store_pb2.Command(compaction=rpc_pb2.CompactionRequest(revision=revision))
    await submit_command(node, command, Context(THE_NODE, CHANGE_S))
