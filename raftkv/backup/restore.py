"""Turns an archive into the data directory of a new cluster with one member."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.plan import plan_for
from raftkv.backup.replay import Target
from raftkv.config import ServerConfig
from raftkv.errors import RaftkvError
from raftkv.offline.restoring import NewDataDir, new_data_dir
from raftkv.pb.backup_pb2 import Stamp, Timeline
from raftkv.state.machine import StateMachine
from raftkv.state.machine.skipping import Skips

REVISIONS_PER_S: Final = 10**6
EPOCH: Final = 1_735_689_600
"""A restored revision grows with the clock from 2025 on, faster than any cluster. It stays below 2^53 for 285 years."""
REVISION_MARGIN: Final = 10**11
"""The old cluster might still be running. At 40,000 writes per second, it needs a month for this many revisions."""


@dataclass(frozen=True, kw_only=True)
class Fencing:
    """Which protections against the old cluster's clients a restore leaves out. Both are safe only if no write is lost."""

    keeps_revision: bool = False
    keeps_leases: bool = False

    def bump(self, revision: int, timeline: Timeline, spans: Sequence[Span | Damage], now: float) -> int:
        """Return what to add to a revision of `timeline`, so that no revision or fencing token is used a second time.

        The archive does not show earlier restores, so the clock must put a later one ahead of them. That holds even if
        the archive has a restored cluster which is ahead of the clock, because this lead is kept.
        """
        readable = [span for span in spans if isinstance(span, Span)]
        starts = [timeline.stamp, *(span.timeline.stamp for span in readable)]
        lead = max(0, *(start.revision - _revision_by_clock(start.end) for start in starts))
        jumped = REVISION_MARGIN + max(
            _revision_by_clock(now) + lead, revision, *(one.last_revision for one in readable)
        )
        return 0 if self.keeps_revision else jumped - revision

    def make_cluster(self, new: NewDataDir, bump: int) -> int:
        """Turn a state that was replayed and closed into that of a new cluster, and return the cluster's ID."""
        return new.make_cluster(bump_revision=bump, ends_renewals=not self.keeps_leases, is_checked=True).cluster_id


def _revision_by_clock(moment: float) -> int:
    return max(0, int(moment) - EPOCH) * REVISIONS_PER_S


@dataclass(frozen=True, kw_only=True)
class Restored:
    """The result of a restore.

    Attributes:
        timeline: number of the timeline that was restored.
        reached: the state contains every write that was acknowledged before `reached.begin`.
        revision: the first revision of the new cluster.
        notes: what the operator should know or do.
    """

    timeline: int
    reached: Stamp
    cluster_id: int
    revision: int
    notes: Sequence[str]


def restore(
    archive: Archive, config: ServerConfig, target: Target, fencing: Fencing, *, timeline: int, progress: Progress
) -> Restored:
    """Create the data directory `config.data_dir`. Nothing is written to the archive.

    `timeline` is the number of the timeline to restore; 0 stands for the one that contains the target.

    Raises:
        BackupError: the archive does not contain the target, or cannot be read.
        StorageError: the data directory is not empty, or the local disk failed.
    """
    with new_data_dir(config) as new:
        plan = plan_for(archive, target, progress, timeline=timeline)
        spans, span = plan.spans, plan.span
        with plan.restored(new.state_path, progress, Skips.parse(config.skip_entry)) as replay:
            reached, notes = replay.reached, notes_on(replay.machine)
        bump = fencing.bump(reached.revision, span.timeline, spans, time.time())
        cluster_id = fencing.make_cluster(new, bump)
    if span is not spans[-1] and span.stamp.end < target.time and not (target.revision or timeline):
        notes.append(f"timeline {span.number} ends there, and no later timeline has a base for this restore")
    notes.append(
        f"only if the new cluster replaces the old one, give it {archive}: run raftkv backup new-timeline with its endpoints"
    )
    return Restored(
        timeline=span.number, reached=reached, cluster_id=cluster_id, revision=reached.revision + bump, notes=notes
    )


@contextmanager
def marking_failure(config: ServerConfig) -> Iterator[None]:
    """After any failure in this context, leave the mark of an unfinished restore, so that no empty member starts."""
    try:
        yield
    except (RaftkvError, OSError) as error:
        with (
            suppress(RaftkvError),
            new_data_dir(config),
        ):  # If this fails, the directory has data, or cannot be created.
            raise BackupError(str(error)) from None
        raise


def notes_on(machine: StateMachine) -> list[str]:
    """Return what an operator must know or set again after this state was restored."""
    records, notes = machine.records, []
    if records.users.is_on:
        notes.append("users and passwords are those of that time: repeat later removals and changes of passwords")
    if records.settings.voters:
        notes.append(f"set the number of voters again: raftkv cluster-size {records.settings.voters}")
    if records.table.tie_breaker is not None and records.table.tie_breaker.address:
        notes.append(f"set a tie-breaker again: raftkv tie-breaker set {records.table.tie_breaker.address}")
    return notes
