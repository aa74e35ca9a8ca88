"""Reads committed log entries from any member, and checks that they continue the history in the archive.

A *timeline* is an unbroken stretch of that history. Its *founder* is a random number from the cluster's first leader,
and a *term mark* is one from the leader of a term. They tell apart clusters with equal IDs and terms.
proto/raftkv/pb/backup.proto defines timelines, segments and stamps.
"""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from typing import Final

from raftkv.backup.errors import BackupError
from raftkv.errors import Code, PermissionDenied, RequestError
from raftkv.net.caller import Caller
from raftkv.pb import paths, peer_pb2
from raftkv.pb.backup_pb2 import Position, ReadRequest, ReadResponse, Segment, Timeline
from raftkv.wire import entry_checksum

TIMEOUT_MIN_S: Final = 1.0
"""A member keeps only a few seconds of a busy log, so a member that hangs must be left early."""
TIMEOUT_MAX_S: Final = 8.0
"""The timeout doubles up to this limit while no member responds in time, because the cluster might only be slow."""
RESPONSE_BYTES_MAX: Final = 16 << 20
GAP_ROUNDS: Final = 3
"""Number of reads after which a gap is accepted, although a member that does not respond might have the entry."""


class Gap(BackupError):
    """The cluster has the history of the archive, but no member has the next entry any more."""


class OtherHistory(BackupError):
    """The cluster does not continue the timeline."""


class Source:
    """The members of the cluster. For one thread at a time.

    Args:
        keeps_reading: ask the member to keep the entries for the next read, until `release`.

    Attributes:
        endpoint: the member that has responded last.
    """

    def __init__(self, caller: Caller, *, keeps_reading: bool = False) -> None:
        self._caller = caller
        self._timeout_s = TIMEOUT_MIN_S
        self._id = (secrets.randbits(64) or 1) if keeps_reading else 0
        self._gap_rounds = 0
        self._bytes_max = RESPONSE_BYTES_MAX
        self.endpoint = caller.endpoints[0]

    def present(self) -> Timeline:
        """Return a timeline that begins at the end of the cluster's log, without number, ID and reason."""
        try:
            found = self._caller.call(paths.BACKUP_READ)
        except PermissionDenied as error:
            raise BackupError(f"cannot read the cluster's log: {_reason_of(error)}") from None
        return Timeline(cluster_id=found.header.cluster_id, founder=found.founder, start=found.end, stamp=found.stamp)

    def read(self, timeline: Timeline, after: Position, revision: int) -> ReadResponse:
        """Return the entries that follow `after`, from the first member that has them.

        Args:
            timeline: the timeline to continue.
            after: the last entry of the timeline.
            revision: a revision that the cluster had reached.

        Raises:
            Gap, OtherHistory
            BackupError: no member responds.
        """
        failures: dict[str, RequestError] = {}
        is_compacted = False
        for endpoint in self._caller.reachable(failures):
            request, began = (
                ReadRequest(after=after.index, bytes_max=self._bytes_max, reader=self._id),
                time.monotonic(),
            )
            try:
                found: ReadResponse = self._caller.ask(endpoint, paths.BACKUP_READ, request, self._timeout_s)
            except RequestError as error:
                self._caller.order.put_last(endpoint)
                self._bytes_max = 0
                failures[endpoint] = error
                continue
            discovery = self._caller.discovery
            if why := _why_other(found, timeline, after, revision):
                if discovery is not None:  # The address of a former member can have a new owner.
                    self._caller.order.put_last(endpoint)
                raise OtherHistory(
                    f"the cluster at {endpoint} is not backed up, because {why}. If it has lost its data, stop it and "
                    "run raftkv backup restore. A second cluster, even a copy, needs another archive. Only if it replaces "
                    "the one in the archive, or if a copy of it has written there, make this cluster the latest backup "
                    "with raftkv backup new-timeline"
                )
            if discovery is not None:
                discovery.follow(timeline.cluster_id)
            if not found.is_compacted:
                self.endpoint, self._timeout_s = endpoint, max(TIMEOUT_MIN_S, 0.95 * self._timeout_s)
                self._gap_rounds = 0
                self._adapt(sum(map(len, found.entries)), time.monotonic() - began)
                return found
            self._caller.order.put_last(endpoint)
            is_compacted = True
        self._gap_rounds += is_compacted
        if is_compacted and (not failures or self._gap_rounds >= GAP_ROUNDS):
            raise Gap(f"the members no longer had the entry {after.index + 1}")
        self._timeout_s = min(2 * self._timeout_s, TIMEOUT_MAX_S)
        reasons = (f"{endpoint}: {_reason_of(error)}" for endpoint, error in failures.items())
        raise BackupError(f"cannot read the cluster's log: {'; '.join(reasons)}")

    def release(self) -> None:
        """Tell the member that it need not keep entries any more."""
        with suppress(RequestError):  # It then keeps them for some seconds.
            self._caller.call_at(self.endpoint, paths.BACKUP_READ, ReadRequest(reader=self._id), TIMEOUT_MIN_S)

    def _adapt(self, size: int, took_s: float) -> None:
        """Ask for more after a quick response. Each read waits for the writes before it, so a busy member writes
        several MB per read. A slow link, however, must carry a response within the timeout.
        """
        if took_s < self._timeout_s / 2:
            self._bytes_max = max(self._bytes_max, min(2 * size, RESPONSE_BYTES_MAX))


def _reason_of(error: RequestError) -> str:
    if error.code is Code.PERMISSION_DENIED:
        return f"{error.message}; the user needs the role raftkv-backup"
    return "it is not a raftkv server" if error.code is Code.UNIMPLEMENTED else error.message


def differ(one: Position, other: Position) -> bool:
    """Return whether two positions with the same index are known to be different entries."""
    pairs = ((one.term, other.term), (one.term_mark, other.term_mark), (one.checksum, other.checksum))
    return any(ours and theirs and ours != theirs for ours, theirs in pairs)


def position_in(segment: Segment, index: int) -> Position:
    """Return the position of an entry from the start of a segment to its end."""
    if index == segment.start.index:
        return segment.start
    entry = peer_pb2.Entry.FromString(segment.entries[index - segment.start.index - 1])
    mark = next((one.term_mark for one in (segment.end, segment.start) if one.term == entry.term), 0)
    return Position(index=entry.index, term=entry.term, term_mark=mark, checksum=entry_checksum(entry.data))


def _why_other(found: ReadResponse, timeline: Timeline, after: Position, revision: int) -> str:
    """Return why a member's log does not continue a timeline; empty if it does."""
    if found.header.cluster_id != timeline.cluster_id:
        return f"it has the ID {found.header.cluster_id:x}, and the archive belongs to {timeline.cluster_id:x}"
    if found.founder and timeline.founder and found.founder != timeline.founder:
        return "it was created again with the flags of the cluster in the archive"
    if found.stamp.revision < revision:
        return f"it is behind the archive: it has revision {found.stamp.revision}, and the archive has {revision}"
    if found.stamp.index < after.index:  # The revision can have jumped.
        return f"it is behind the archive: its log ends at entry {found.stamp.index}, and the archive has {after.index}"
    if differ(found.start, after):
        return f"its entry {after.index} differs from the one in the archive"
    is_proven = (found.start.term_mark and after.term_mark) or (found.founder and timeline.founder)
    if found.is_compacted and not is_proven:
        return "nothing proves that it has the history of the archive"
    return ""
