"""Stores snapshots of the cluster in the archive, where they are called *bases*, and restores them.

`raftkv.backup.archive` defines timelines, segments, stamps and `Span`. `raftkv.backup.board` defines the state that the
threads share (`Board`), and the cluster's last response (`Contact`). A *gap* is a loss of log entries that were
compacted before they were read.
"""

from __future__ import annotations

import math
import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span, base_name, in_parallel, part_name
from raftkv.backup.board import Board, Contact, Options, log
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.work_directory import remove_tree
from raftkv.client.snapshot_file import SnapshotFile
from raftkv.errors import CorruptionError, RaftkvError, RequestError
from raftkv.net.caller import Caller
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.backup_pb2 import Base, Stamp, Timeline
from raftkv.state.machine import StateMachine
from raftkv.state.machine.export import read_export
from raftkv.state.machine.restoring import copy_state, snapshot_status
from raftkv.state.machine.snapshot import read_seal
from raftkv.system.host import machine_id

PART_BYTES: Final = 8 << 20
LOG_BYTES_MIN: Final = 256 << 20
"""A new base is due when the log since the last one is larger than this and than that base. This bounds the time of a
restore, and the bases take no more space than the log.
"""
IMPORT_BYTES: Final = 16 << 20
"""If the log grows by this much within `POLL_INTERVAL_S`, a bulk import is running. A base would delay the upload of
its writes.
"""
IMPORT_WAIT_MAX_S: Final = 600.0
"""Maximum time for which a base that is due only for the size of the log waits for the end of an import."""
POLL_INTERVAL_S: Final = 10.0
"""Interval between checks for a base of another process."""
REPAIR_S: Final = 600.0
"""Minimum interval between two bases that are stored because of damage."""
RETRY_MIN_S: Final = 1.0
RETRY_MAX_S: Final = 3600.0
RETRY_FACTOR: Final = 10
"""After a failure, the pause is at least this many times as long as the download, which is work for a member."""
FUTURE_S: Final = 60.0
"""A base whose time is this far ahead of the cluster's clock is replaced."""
CONFIRM_S: Final = 60.0
"""Maximum wait, beyond the upload interval, for the log to reach a new base or for the cluster to respond."""
PAUSE_S: Final = 0.05


def open_base(archive: Archive, timeline: Timeline, base: Base, state: Path, progress: Progress) -> StateMachine:
    """Restore a base to the empty directory `state`, and open it. The download needs as much space again, beside it.

    Raises:
        Damage, BackupError, StorageError
    """
    names = [part_name(timeline.number, base, number) for number in range(base.parts)]
    path = state.with_name(f"{state.name}.db")
    try:
        with path.open("wb") as file:
            for part in in_parallel(archive.content, names, progress, f"reading snapshot {base.number}"):
                if isinstance(part, Damage):
                    raise part
                file.write(part)
        copy_state(path, state, skip_hash_check=False)
    finally:
        path.unlink(missing_ok=True)
    return StateMachine.open(state)


def empty_directory(path: Path) -> Path:
    remove_tree(path)
    path.mkdir(mode=0o700)
    return path


class ImportDetector:
    """Notices that the log grows quickly. After `IMPORT_WAIT_MAX_S`, this counts as the usual load."""

    def __init__(self) -> None:
        self.is_running = False
        self._log_bytes = 0
        self._grown_at = self._began_at = -math.inf

    def sample(self, log_bytes: int, now_s: float) -> None:
        if not 0 <= log_bytes - self._log_bytes < IMPORT_BYTES:
            if now_s - self._grown_at > POLL_INTERVAL_S:
                self._began_at = now_s
            self._log_bytes, self._grown_at = log_bytes, now_s
        is_growing = self._began_at < self._grown_at and now_s - self._grown_at <= POLL_INTERVAL_S
        self.is_running = is_growing and now_s - self._began_at < IMPORT_WAIT_MAX_S


class BaseKeeper:
    """Stores a new base whenever one is due. It owns `board.base`.

    Args:
        connect: returns a new blocking gRPC client for the cluster.
        path: a file for the snapshot while it is uploaded.
    """

    def __init__(
        self, archive: Archive, connect: Callable[[], Caller], path: Path, board: Board, options: Options
    ) -> None:
        self._archive = archive
        self._connect = connect
        self._path = path
        self._board = board
        self._options = options
        self._timeline_id = self._count = 0
        self._polled_at = self._repaired_at = self._retry_at = -math.inf
        self._pause_s = self._download_s = 0.0
        self._failure = ""
        self._import = ImportDetector()
        self._blamed: list[str] = []
        """The members whose snapshot has failed, the most recent one last."""

    def step(self) -> None:
        board = self._board
        if (span := board.span) is None:
            return
        if span.timeline.id != self._timeline_id:
            self._timeline_id, self._count = span.timeline.id, span.base_count
            board.base = span.bases[-1] if span.bases else None
            self._retry_at = -math.inf  # Without a base, no write of the new timeline can be restored.
        if time.monotonic() - self._polled_at > POLL_INTERVAL_S:
            self._read_new_bases(span)
        self._import.sample(span.log_bytes, time.monotonic())
        confirmed = board.confirmed()
        if confirmed and confirmed[1].timeline_id == self._timeline_id and self._why_due(*confirmed):
            self._read_new_bases(span)
            if why := self._why_due(*confirmed):
                self._attempt(*confirmed, why)

    def _attempt(self, span: Span, contact: Contact, why: str) -> None:
        """Store a base, unless the last attempt has failed recently. The pause doubles with each failure."""
        if time.monotonic() < self._retry_at:
            raise BackupError(self._failure)
        self._download_s = 0.0
        try:
            self._store(span, contact, why)
        except (RaftkvError, OSError) as error:
            self._pause_s = min(RETRY_MAX_S, max(RETRY_MIN_S, 2 * self._pause_s, RETRY_FACTOR * self._download_s))
            self._retry_at, self._failure = time.monotonic() + self._pause_s, str(error)
            raise
        self._pause_s = 0.0

    def _read_new_bases(self, span: Span) -> None:
        """Read the bases that were stored since the last call."""
        while self._archive.has(base_name(span.number, self._count + 1)):
            with suppress(Damage):  # The verification reports it.
                self._board.base = self._archive.base(span.timeline, self._count + 1)
                self._board.needs_base = False
            self._count += 1
        self._polled_at = time.monotonic()

    def _why_due(self, span: Span, contact: Contact) -> str:
        base = self._board.base_of(span)
        if base is None:
            return "the timeline has none"
        if self._board.needs_base and time.monotonic() - self._repaired_at > REPAIR_S:
            return "the archive is damaged"
        if contact.cluster_version > base.cluster_version:
            return "the cluster was upgraded"
        if span.log_bytes - base.log_bytes > max(LOG_BYTES_MIN, base.size_bytes) and not self._import.is_running:
            return "the log has outgrown the last one"
        if base.stamp.begin - contact.stamp.end > FUTURE_S:
            return "the last one has a time in the future"
        return "the last one is old" if contact.stamp.end - base.stamp.end > self._options.base_every_s else ""

    def _store(self, span: Span, contact: Contact, why: str) -> None:
        base = Base(
            timeline_id=span.timeline.id,
            number=self._count + 1,
            id=secrets.randbits(64),
            segment=span.segment_count + 1,
            log_bytes=span.log_bytes,
            cluster_version=contact.cluster_version,
            timeline=span.timeline,
            parts=1,
        )
        try:
            # A member counts a download as a backup, so first find out whether the archive accepts writes.
            self._archive.write(part_name(span.number, base, 0), b"", replaces=True)
            began = time.monotonic()
            endpoint, base.size_bytes = self._download(contact.endpoint)
            self._download_s = time.monotonic() - began
            base.parts = math.ceil(base.size_bytes / PART_BYTES)
            end = self._next_contact(span, base).stamp.end
            base.boot, base.uptime_s = machine_id(), time.monotonic()
            with self._recording_failure(endpoint):
                revision = snapshot_status(self._path).summary.revision
            self._upload(span, base)
            with self._recording_failure(endpoint):
                index = self._index_of_snapshot(span, index_min=max(span.end.index, contact.stamp.index))
            base.stamp.CopyFrom(Stamp(begin=contact.stamp.begin, end=end, index=index, revision=revision))
            self._wait_until(lambda: self._has_ended(span) or self._span_of(span).end.index >= index)
            if self._has_ended(span):
                self._next_contact(span, base)
        except BaseException:
            with suppress(BackupError):  # The parts expire with the next base, and the first error is the useful one.
                self._delete_parts(span, base)
            raise
        finally:
            self._path.unlink(missing_ok=True)
        if self._archive.write(base_name(span.number, base.number), base):
            log.info("stored snapshot %d at revision %d (%d bytes): %s", base.number, revision, base.size_bytes, why)
        elif self._archive.base(span.timeline, base.number).id != base.id:
            self._delete_parts(span, base)  # Another process was faster.
        if self._board.needs_base:
            self._repaired_at = time.monotonic()
        self._read_new_bases(span)

    def _download(self, preferred: str) -> tuple[str, int]:
        """Download a snapshot from a member that has not failed, and return its endpoint and the size."""
        with self._connect() as caller, self._path.open("wb") as file:
            endpoint = (
                next(one for one in (preferred, *caller.in_turn(), "") if one not in self._blamed) or self._blamed[0]
            )
            whole = SnapshotFile(file)
            with self._recording_failure(endpoint), caller.stream(endpoint, paths.SNAPSHOT) as stream:
                stream.send(rpc_pb2.SnapshotRequest(allowStale=True).SerializeToString())  # Its index is checked later.
                stream.finish()
                while (message := stream.read()) is not None:
                    self._board.check_running()
                    whole.write(rpc_pb2.SnapshotResponse.FromString(message).blob)
                return endpoint, whole.finish()

    @contextmanager
    def _recording_failure(self, endpoint: str) -> Iterator[None]:
        """Name the member whose snapshot fails in this context, and make the next attempt ask another one."""
        try:
            yield
        except (BackupError, CorruptionError, RequestError) as error:
            self._blamed = [*(one for one in self._blamed if one != endpoint), endpoint]
            why = str(error).replace(str(self._path), "its snapshot")
            raise BackupError(f"cannot get a snapshot from {endpoint}: {why}") from None

    def _upload(self, span: Span, base: Base) -> None:
        def upload(number: int) -> bool:
            with self._path.open("rb") as file:
                file.seek(number * PART_BYTES)
                return self._archive.write(part_name(span.number, base, number), file.read(PART_BYTES), replaces=True)

        list(in_parallel(upload, range(base.parts), self._board.check_running))

    def _index_of_snapshot(self, span: Span, *, index_min: int) -> int:
        """Return the index of the snapshot, whose file is unusable afterwards. Raises unless it fits the timeline."""
        os.truncate(self._path, read_export(self._path, skip_hash_check=True).data_bytes)
        seal = read_seal(self._path)  # The metadata at the end of the file.
        if seal.cluster_id != span.timeline.cluster_id or seal.meta.index < index_min:
            raise BackupError("it is from another cluster, or the member is behind")
        return seal.meta.index

    def _next_contact(self, span: Span, base: Base) -> Contact:
        """Return a response to a read that began after this call. It proves that the cluster was not replaced.

        The first base of a timeline is also stored after a gap, although the log might not reach it. Otherwise nothing
        could be restored from a cluster that has a gap during each download.
        """
        board = self._board
        for _ in range(2):  # The first read might have begun earlier.
            before = board.contact
            self._wait_until(lambda: (now := board.contact) is not None and now is not before)  # noqa: B023 - called here
        if (confirmed := board.confirmed()) is not None:
            current, contact = confirmed
            is_after_gap = base.number == 1 and span.number in board.gapped and current.number in board.gapped
            if current.timeline.id == span.timeline.id or is_after_gap:
                return contact
        raise BackupError(f"timeline {span.number} has ended before its base was stored")

    def _has_ended(self, span: Span) -> bool:
        current = self._board.span
        return current is not None and current.timeline.id != span.timeline.id

    def _span_of(self, earlier: Span) -> Span:
        span = self._board.span
        return span if span is not None and span.timeline.id == earlier.timeline.id else earlier

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + CONFIRM_S + self._options.interval_s
        while not condition():
            if time.monotonic() > deadline:
                raise BackupError("the base was not stored, because the log is not being shipped")
            self._board.stopping.wait(PAUSE_S)
            self._board.check_running()

    def _delete_parts(self, span: Span, base: Base) -> None:
        for number in range(base.parts):
            self._archive.place.delete(part_name(span.number, base, number))
