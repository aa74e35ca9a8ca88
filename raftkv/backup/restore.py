"""Turns an archive into the data directory of a new cluster with one member."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.replay import Target, restored
from raftkv.backup.times import shown
from raftkv.config import ServerConfig
from raftkv.pb.backup_pb2 import Stamp, Timeline
from raftkv.server.startup.restoring import NewDataDir, new_data_dir
from raftkv.state.machine import StateMachine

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
    spans = archive.spans()
    span = span_for(spans, target, timeline)
    with new_data_dir(config, refusals=(BackupError,)) as new:
        with restored(archive, span, target, new.state_path, progress) as replay:
            reached, notes = replay.reached, notes_on(replay.machine)
        bump = fencing.bump(reached.revision, span.timeline, spans, time.time())
        cluster_id = fencing.make_cluster(new, bump)
    if span is not spans[-1] and span.stamp.end < target.time and not (target.revision or timeline):
        notes.append(f"timeline {span.number} ends there, and no later timeline has a base for this restore")
    notes.append(f"to back up the new cluster to {archive}, first run raftkv backup new-timeline with its endpoints")
    return Restored(
        timeline=span.number, reached=reached, cluster_id=cluster_id, revision=reached.revision + bump, notes=notes
    )


def span_for(spans: Sequence[Span | Damage], target: Target, timeline: int = 0) -> Span:
    """Return the timeline with the given number, or else the one that contains the target.

    Raises:
        BackupError: no timeline contains the target, several do, or one that might contain it is damaged.
    """
    readable = [span for span in spans if isinstance(span, Span)]
    allowed = "; ".join(described(span) for span in readable if span.bases) or "none, because there is no base yet"
    if timeline:
        if span := next((span for span in readable if span.number == timeline), None):
            return span
        raise BackupError(f"there is no readable timeline {timeline}; allowed: {allowed}")
    found = [span for span in readable if span.bases and target.allows(span.bases[0].stamp)]
    if target.revision:  # The end of a damaged timeline is unknown.
        found = [span for span in found if span.last_revision >= target.revision] or [
            span for span in found if span.damage
        ]
    for later in spans[spans.index(found[-1]) + 1 :] if found else spans:
        # An older state must not be restored silently in place of a damaged one.
        if isinstance(later, Damage) or (later.damage and (not found or target.allows(later.timeline.stamp))):
            why = later if isinstance(later, Damage) else later.damage[0]
            raise BackupError(f"{why}; allowed with --timeline: {allowed}")
    if not found:
        raise BackupError(f"the archive does not contain this state; allowed: {allowed}")
    rivals = [span for span in found[:-1] if target.revision or target.time <= span.stamp.begin]
    if rivals:
        choices = "; ".join(map(described, (*rivals, found[-1])))
        raise BackupError(f"several timelines contain this state; choose one with --timeline: {choices}")
    return found[-1]


def described(span: Span) -> str:
    """Describe what can be restored from a timeline that has a base."""
    first, last = span.bases[0].stamp, span.stamp
    return (
        f"timeline {span.number}, revisions {first.revision} to {span.last_revision}, "
        f"from {shown(first.end + 0.001)} to {shown(max(first.end + 0.001, last.begin))}"
    )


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
