"""The only code that deletes history: how long an archive keeps it, and what has expired.

The retention is an object of the archive, so a process without `--keep` cannot shorten it. A longer retention counts at
once. A shorter one is first stored as a proposal, which a running process with a longer `--keep` withdraws. Only a
process with exactly that `--keep` confirms it.

A clock can jump, so the age of a base is not the difference of two times of day. It is the sum of the intervals between
the later bases, measured by the uptime of a host wherever that is possible (`proven_age_s`).

`raftkv.backup.archive` defines timelines, segments, packs, bases (snapshots), stamps and `Span`. `Board` is the state
that the threads of the backup process share.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from raftkv.backup.archive import (
    RETENTION,
    Archive,
    Progress,
    Span,
    base_name,
    expired_name,
    in_parallel,
    pack_name,
    pack_of,
    segment_name,
    timeline_name,
)
from raftkv.backup.board import DAY_S, Board, Options, log
from raftkv.backup.errors import BackupError, Damage
from raftkv.pb.backup_pb2 import Base, Retention

NEW_KEEP_S: Final = 7 * DAY_S
"""The retention of an archive that is created without `--keep`."""
POLL_INTERVAL_S: Final = 10.0
PROPOSAL_S: Final = 2.5 * POLL_INTERVAL_S
"""A shorter retention counts after this time, in which every other process has read it twice."""
ABANDONED_S: Final = PROPOSAL_S + POLL_INTERVAL_S
"""After this time, any other process withdraws a proposal, because its author has ended."""
REPEATED_S: Final = ABANDONED_S + 1.5 * POLL_INTERVAL_S
"""A proposal of this age shows that no other process runs."""
UNMEASURED_MAX_S: Final = 2 * DAY_S
"""An interval that only the time of day shows adds at most this much to an age."""


def stored_in(archive: Archive) -> Retention | None:
    """Return the retention of an archive; None if it has none, like older archives. Raises Damage."""
    return archive.read(RETENTION, Retention) if archive.has(RETENTION) else None


def store_first(archive: Archive, options: Options) -> None:
    """Give a retention to an archive that has no timeline yet, unless another process was faster."""
    archive.write(RETENTION, Retention(keep_s=NEW_KEEP_S if options.keep_s is None else options.keep_s))


def in_words(retention: Retention | None) -> str:
    if retention is None:
        return "everything, because no retention is stored; set one with raftkv backup run --keep"
    proposal = f", unless a process with --keep {_duration(retention.shorter_s)} keeps running"
    return _duration(retention.keep_s) + (proposal if retention.shorter_s else "")


def _duration(keep_s: float) -> str:
    if not keep_s:
        return "everything"
    units = ((DAY_S, "d"), (3600, "h"), (60, "m"))
    return next((f"{keep_s / unit_s:g}{unit}" for unit_s, unit in units if not keep_s % unit_s), f"{keep_s:g}s")


def _length_s(keep_s: float) -> float:
    return keep_s or math.inf


class RetentionKeeper:
    """Stores the `--keep` of this process, and defends it against a shorter one."""

    def __init__(self, archive: Archive, board: Board, options: Options) -> None:
        self._archive = archive
        self._board = board
        self._keep_s = options.keep_s
        self._has_begun = False
        self._polled_at = -math.inf
        self._proposal = (0.0, 0.0)
        """The stored proposal, and since when this process has seen it."""

    def step(self) -> None:
        # The process of a cluster that was refused must not change the archive.
        if self._board.confirmed() is None or time.monotonic() - self._polled_at < POLL_INTERVAL_S / 2:
            return
        try:
            stored = stored_in(self._archive)
        except Damage as error:
            if self._keep_s is None:
                raise BackupError(f"{error}, so nothing is deleted; set the retention again with --keep") from None
            stored = None
        wanted = self._wanted(stored)
        if wanted is not None and wanted != stored:
            self._archive.write(RETENTION, wanted, replaces=True)
        elif stored is not None and not self._has_begun:
            self._archive.renew(RETENTION)
        if wanted != stored or not self._has_begun:
            log.info("the archive keeps %s", in_words(wanted))
        self._has_begun, self._polled_at = True, time.monotonic()

    def _wanted(self, stored: Retention | None) -> Retention | None:
        own_s, now = self._keep_s, time.monotonic()
        keep_s, shorter_s = (stored.keep_s, stored.shorter_s) if stored else (0.0, 0.0)
        if own_s is None and stored is None:
            return None
        if own_s is not None and _length_s(own_s) >= _length_s(keep_s):
            keep_s, shorter_s = own_s, 0.0
        elif own_s is not None and (not self._has_begun or 0 < shorter_s < own_s):
            shorter_s = own_s
        elif shorter_s and shorter_s == self._proposal[0] and now - self._proposal[1] >= ABANDONED_S:
            shorter_s = own_s or 0.0
        if shorter_s != self._proposal[0]:
            self._proposal = (shorter_s, now)
        if not shorter_s:
            return Retention(keep_s=keep_s)
        proposed_at = stored.proposed_at if stored and stored.shorter_s == shorter_s else time.time()
        # The process of a short program never runs long enough, so its next run confirms the proposal.
        is_repeated = not self._has_begun and time.time() - proposed_at >= REPEATED_S
        if own_s == shorter_s and (is_repeated or now - self._proposal[1] >= PROPOSAL_S):
            return Retention(keep_s=shorter_s)
        return Retention(keep_s=keep_s, shorter_s=shorter_s, proposed_at=proposed_at)


def deletes(archive: Archive, options: Options) -> bool:
    """Return whether anything may be deleted. Otherwise, the process might lack the permission."""
    return _keep_s(archive, options) < math.inf


def _keep_s(archive: Archive, options: Options) -> float:
    stored = stored_in(archive)
    own_s = 0.0 if options.keep_s is None else _length_s(options.keep_s)  # It might not be stored yet.
    return max(own_s, _length_s(stored.keep_s if stored else 0.0))


def proven_age_s(bases: Sequence[Base], keep_s: float) -> float:
    """Return a time that has passed between the first and the last of these bases, even if a clock has jumped.

    After a reboot or a change of the host, a jump cannot be told from a pause. The longest such interval is therefore
    left out, and the others are limited.
    """
    measured_s, unmeasured = 0.0, [0.0]
    for one, later in pairwise(bases):
        by_clock_s = max(0.0, later.stamp.end - one.stamp.end)
        if one.boot and one.boot == later.boot and one.uptime_s <= later.uptime_s:
            measured_s += min(by_clock_s, later.uptime_s - one.uptime_s)
        else:
            unmeasured.append(min(by_clock_s, UNMEASURED_MAX_S, keep_s / 2))
    return measured_s + sum(unmeasured) - max(unmeasured)


def first_needed(spans: Sequence[Span], keep_s: float, now: float) -> tuple[Span, Base] | None:
    """Return the last base that is older than `keep_s`; None if there is none, or if something before it is needed."""
    found = [(span, base) for span in spans for base in span.bases]
    for at, (span, base) in reversed(list(enumerate(found))):
        age_s = min(now - base.stamp.end, proven_age_s([later for _, later in found[at:]], keep_s))
        # An earlier timeline can have later writes, if its cluster kept running after a restored one replaced it.
        ends = (earlier.stamp.end for earlier in spans if earlier.number < span.number)
        if age_s >= keep_s and not any(base.stamp.end + age_s - keep_s < end <= now for end in ends):
            return span, base
    return None


def expire(
    archive: Archive, spans: Sequence[Span | Damage], damaged: tuple[int, int], options: Options, progress: Progress
) -> None:
    """Delete what no restore within the archive's retention needs.

    `damaged` has the numbers of the timeline and of the last base that depend on a damaged object. Nothing is deleted
    unless everything that stays is intact.
    """
    keep_s = _keep_s(archive, options)
    needed = first_needed([span for span in spans if isinstance(span, Span)], keep_s, time.time())
    if needed is None:
        return
    span, base = needed
    first = (span.number, base.number)
    if damaged >= first:
        return
    if first > archive.first_kept():
        archive.write(expired_name(*first), b"")
        log.info("deleting everything before snapshot %d of timeline %d", base.number, span.number)
    names = list(_expired_names(archive, span, base))
    list(in_parallel(archive.place.delete, names, progress, "deleting"))


def _expired_names(archive: Archive, span: Span, base: Base) -> Iterator[str]:
    """Yield the objects before a base, including those that an interrupted deletion or upload has left."""
    for number in range(1, span.number):
        yield from archive.place.names(f"{number:06d}")
    # The segment before the base stays, because it might be the end of the timeline. The verification expects the
    # whole log of a timeline that still has its first base.
    first_segment = max(1, base.segment - 1) if base.number > 1 else 1
    limits = {
        "timelines": timeline_name(span.number),
        f"{span.number:06d}/bases": base_name(span.number, base.number),
        f"{span.number:06d}/parts": f"{span.number:06d}/parts/{base.number:08d}",
        f"{span.number:06d}/log": segment_name(span.number, first_segment),
        f"{span.number:06d}/packs": pack_name(span.number, pack_of(first_segment)),
        "expired": expired_name(span.number, base.number),
    }
    for folder, limit in limits.items():
        for name in archive.place.names(folder):
            if name >= limit:
                break
            yield name
