"""The *jump*: one log entry that raises the revision after a restore, to protect the clients of the lost history.

After `snapshot restore`, `backup restore`, `--force-new-cluster`, `migrate` and the start of a cluster's only voter
from copied files, clients might know revisions, fencing tokens and locks that the store lacks. The jump does two
things:

- The revision jumps past all that any earlier history can have reached. The skipped revisions count as compacted
  (`raftkv.state.mvcc.gaps`), so a client that has seen one reads its keys again. The history before them stays.
- Leases cannot be renewed, so every holder of a lock finds out.

No constant distance can be right twice, because a snapshot does not show what was restored after it. The new revision
therefore comes from the clock. Members are restored separately and at different times, so a restore only stores a
*pending* jump. The first leader completes it (`raftkv.node.pending_jump`).

Patroni rejects a cluster whose term has fallen, so the term after a restore comes from the clock, too.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.errors import ConfigError
from raftkv.pb import store_pb2
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.lease.commands import end_renewals
from raftkv.state.mvcc.gaps import Gap
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import JUMP_BASE, JUMP_MARGIN

EPOCH_MS: Final = 1_735_689_600_000
"""The beginning of 2025, when the clock's revision was `JUMP_BASE`."""
REVISIONS_PER_MS: Final = 40
"""The clock must be faster than a cluster's average rate of writes."""
REVISION_BY_CLOCK_MAX: Final = 10**14
"""Lua prints 14 digits, and APISIX would send rounded revisions beyond them. The clock gets here in 2054."""
FILE_AHEAD_MAX_S: Final = 86_400
"""A file can seem newer than the clock by the offset of a time zone."""
WRONG_CLOCK: Final = "the new revision comes from the clock, which is wrong"


@dataclass(frozen=True, kw_only=True)
class JumpOptions:
    """The operator's options for a jump. The default protects all clients.

    Attributes:
        keeps_revision, keeps_leases: leave out a protection. That is safe only if no write is lost.
        bump_revision: the revision rises by at least this number.
        marks_compacted: also compact the history before the jump.
    """

    keeps_revision: bool = False
    keeps_leases: bool = False
    bump_revision: int = 0
    marks_compacted: bool = False

    def __post_init__(self) -> None:
        if self.keeps_revision and (self.bump_revision or self.marks_compacted):
            raise ConfigError("--keep-revision is given with --bump-revision or --mark-compacted; allowed: one of them")

    def jump(self, *, revision_min: int = 0) -> store_pb2.Jump:
        return store_pb2.Jump(
            keeps_revision=self.keeps_revision,
            keeps_leases=self.keeps_leases,
            bump=self.bump_revision,
            compacts=self.marks_compacted,
            revision_min=revision_min,
        )

    def check_clock(self, data: Path | None = None) -> int:
        """Return the revision by this host's clock. `data` is the file to restore.

        Raises:
            ConfigError: the jump needs the clock, and it is certainly wrong.
        """
        now_ms = wall_clock_ms()
        revision, today = revision_by_clock(now_ms), time.strftime("%Y-%m-%d", time.gmtime(now_ms // 1000))
        if self.keeps_revision:
            return revision
        if not revision:
            raise ConfigError(f"{WRONG_CLOCK}: today is not {today}; set the clock of this host")
        if data is not None and data.exists() and data.stat().st_mtime > now_ms / 1000 + FILE_AHEAD_MAX_S:
            raise ConfigError(
                f"{WRONG_CLOCK}: {data} was written after today, {today}; set the clock, or touch the file if its time is wrong"
            )
        return revision


def revision_by_clock(wall_ms: int) -> int:
    """Return the revision for a time in milliseconds since 1970; 0 if the time cannot be right."""
    revision = JUMP_BASE + REVISIONS_PER_MS * (wall_ms - EPOCH_MS)
    return revision if JUMP_BASE <= revision < REVISION_BY_CLOCK_MAX else 0


def term_by_clock(wall_ms: int) -> int:
    """Return the lowest term after a restore: the seconds since 2025; 0 if the time cannot be right.

    Patroni rejects every member of a cluster whose term has fallen. The cluster's ID stays the same after
    `--force-new-cluster`, and when several members are restored from the same snapshot again.
    """
    return (wall_ms - EPOCH_MS) // 1000 if revision_by_clock(wall_ms) else 0


def apply_jump(store: Store, jump: store_pb2.Jump) -> None:
    if not jump.keeps_leases:
        end_renewals(store)
    if jump.keeps_revision:
        return
    lead = _lead_of(store, jump)
    store.skip(Gap(store.revision, jump.revision_by_clock + lead, lead))
    if jump.compacts:
        store.compact_to(store.revision)


def _lead_of(store: Store, jump: store_pb2.Jump) -> int:
    """Return the *lead*: how far the new revision must be above `revision_by_clock`. That is 0 unless a clock was
    wrong, the cluster has written faster than the clock, or an operator has asked for more.

    The lead is inherited and rounded, so that it is the same for the snapshots of one cluster. Their restores then
    still rise with the clock, in any order.
    """
    lead = store.gaps.all[-1].lead if store.gaps.all else 0
    known = max(store.revision, jump.revision_min)
    if jump.revision_by_clock + lead <= known:
        lead = max(lead, ((known - JUMP_BASE) // JUMP_MARGIN + 2) * JUMP_MARGIN)
    if jump.revision_by_clock + lead < store.revision + jump.bump:
        lead += jump.bump
    return lead
