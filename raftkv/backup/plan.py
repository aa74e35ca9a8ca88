"""Decides what a restore replays. It gives the state that was asked for, or fails and names the nearest ones.

`raftkv.backup.archive` defines timelines, segments, bases, stamps and `Span`. A *crossing* is a pair of stamps around a
time of day (`raftkv.backup.moments`). `Skips` are the log entries of `--skip-entry`, which are treated as empty.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span, segment_name
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.moments import IDLE_S, Crossing, crossings
from raftkv.backup.replay import Replay, Target, restored
from raftkv.backup.times import format_time
from raftkv.state.machine.skipping import NO_SKIPS, Skips

SILENT_MAX_S: Final = IDLE_S + 10
"""A running backup process writes to its archive at least this often."""
POLL_INTERVAL_S: Final = 0.5
BASE_LASTS_S: Final = 0.2
"""A base is the state for this long after its time, like a stamp until the next read."""


class UnknownState(BackupError):
    """The archive does not show which of its states the cluster had at a time."""


@dataclass(frozen=True)
class Plan:
    """A state in an archive.

    Attributes:
        spans: all timelines.
        span: the timeline that contains this state.
        target: a revision, a log index, or the end; never a time.
        complete_at: if a time was asked for, the state has every write that was acknowledged before this one.
    """

    archive: Archive
    spans: Sequence[Span | Damage]
    span: Span
    target: Target
    complete_at: float = 0.0

    @contextmanager
    def restored(self, state: Path, progress: Progress, skips: Skips = NO_SKIPS) -> Iterator[Replay]:
        """See `raftkv.backup.replay.restored`."""
        with restored(self.archive, self.span, self.target, state, progress, skips) as replay:
            replay.complete_at = self.complete_at or replay.complete_at
            yield replay


def plan_for(
    archive: Archive, target: Target, progress: Progress, *, timeline: int = 0, accepts_earlier: bool = False
) -> Plan:
    """Return the plan for a target. For a time in the last minute, this can wait for the backup's next segment, which
    shows whether anything was written.

    `timeline` is the number of the timeline; 0 stands for the one that contains the target. With `accepts_earlier`, a time
    gets the last known state before it, however old that is.

    Raises:
        UnknownState, BackupError
    """
    deadline = time.monotonic() + SILENT_MAX_S
    while True:
        spans = archive.spans()
        span = span_for(spans, target, timeline)
        if target.time == math.inf or not span.bases:
            return Plan(archive, spans, span, target)
        found = crossings(archive, span, target.time, progress)
        if not found:
            raise BackupError(f"the archive does not contain this state; allowed: {_allowed(spans)}")
        before = found[0].before
        for stamp in (base.stamp for base in span.bases if 0 <= target.time - base.stamp.end <= BASE_LASTS_S):
            is_better = stamp.index > before.index or (stamp.index == before.index and found[0].damage)
            if is_better and len(found) == 1:  # The log around the base might be lost.
                return Plan(archive, spans, span, Target(index=stamp.index), stamp.begin)
        if accepts_earlier or all(one.answers(target.time) and one.before.revision == before.revision for one in found):
            return Plan(archive, spans, span, Target(index=before.index), before.begin)
        is_at_end = span is spans[-1] and found[-1].after is None and not found[-1].damage
        if not (is_at_end and _is_continued(archive, span, target.time, deadline, progress)):
            raise UnknownState(_why_unknown(found, spans[spans.index(span) + 1 :], target.time))


def _is_continued(archive: Archive, span: Span, moment: float, deadline: float, progress: Progress) -> bool:
    """Wait for the next segment for as long as a running process can need, and return whether it has come."""
    while max(moment, time.time()) < span.stamp.end + SILENT_MAX_S and time.monotonic() < deadline:
        if archive.has(segment_name(span.number, span.segment_count + 1)):
            return True
        progress("waiting up to a minute for the backup to reach this time", 0, 0)
        time.sleep(POLL_INTERVAL_S)
    return False


def _why_unknown(found: Sequence[Crossing], later: Sequence[Span | Damage], moment: float) -> str:
    next_base = next((span.bases[0].stamp for span in later if isinstance(span, Span) and span.bases), None)
    sides = [stamp for one in found for stamp in (one.rival, one.before, one.after or next_base) if stamp is not None]
    states: dict[int, str] = {}
    for stamp in sides:
        states.setdefault(stamp.revision, f"revision {stamp.revision} at {format_time(stamp.begin)}")
    if len(found) > 1 or found[0].rival:
        why = "a clock has jumped"
    else:
        why = found[0].damage or (
            "the backup has paused" if found[0].after or next_base else "the archive ends earlier"
        )
    return (
        f"the state at {format_time(moment)} is unknown, because {why}; for this time, the archive has only "
        f"{', and '.join(states.values())}. Ask for a revision instead"
    )


def span_for(spans: Sequence[Span | Damage], target: Target, timeline: int = 0) -> Span:
    """Return the timeline with the given number, or else the one that contains the target.

    Raises:
        BackupError: no timeline contains the target, several do, or one that might contain it is damaged.
    """
    readable, allowed = [span for span in spans if isinstance(span, Span)], _allowed(spans)
    if timeline:
        if span := next((span for span in readable if span.number == timeline), None):
            return span
        raise BackupError(f"there is no readable timeline {timeline}; allowed: {allowed}")
    found = [span for span in readable if span.bases and _begins_before(span, target)]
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


def _begins_before(span: Span, target: Target) -> bool:
    first = span.bases[0]
    is_contradicted = span.set_back_in >= first.segment and first.stamp.end > span.stamp.end
    return target.allows(first.stamp) or (is_contradicted and target.time < math.inf)


def _allowed(spans: Sequence[Span | Damage]) -> str:
    restorable = (described(span) for span in spans if isinstance(span, Span) and span.bases)
    return "; ".join(restorable) or "none, because there is no base yet"


def described(span: Span) -> str:
    """Describe what can be restored from a timeline that has a base."""
    first, last = span.bases[0].stamp, span.stamp
    return (
        f"timeline {span.number}, revisions {first.revision} to {span.last_revision}, "
        f"from {format_time(first.end + 0.001)} to {format_time(max(first.end + 0.001, last.begin))}"
    )
