"""The Backup service gives committed log entries to `raftkv backup run`, and keeps what this process reports.

A member never waits for the backup, so a slow or missing archive (the backup's storage) cannot slow the cluster. It
keeps old entries only while the process keeps reading (`raftkv.node.kept_log`).

Each response has a `Stamp`, which relates a log index to the time of day. It also identifies the log by the random
*marks* of its leaders, of which the first is the `founder` (`raftkv.lineage`).
"""

from __future__ import annotations

import time
from typing import Final

from raftkv.errors import InvalidArgument, StorageError, Unavailable
from raftkv.lineage import Lineage
from raftkv.node import Node
from raftkv.node.kept_log import read_entry
from raftkv.pb import backup_pb2, paths
from raftkv.server.backup_reports import BackupReports
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import header
from raftkv.state.machine import StateMachine
from raftkv.wire import encode_entry_parts, entry_checksum

RESPONSE_BYTES_MIN: Final = 1 << 20
RESPONSE_BYTES_MAX: Final = 16 << 20
RESPONSE_ENTRIES_MAX: Final = 2_000
"""A response ends with the entry that reaches one of these limits. Building it blocks the event loop for about a
millisecond per MB.
"""
STATUS_BYTES_MAX: Final = 16 << 10


class BackupService:
    """Serves the backup processes of a cluster."""

    def __init__(self, node: Node, reports: BackupReports) -> None:
        self._node = node
        self.reports = reports

    def methods(self) -> dict[str, Serve]:
        return {paths.BACKUP_READ: self.read, paths.BACKUP_REPORT: self.report}

    async def read(self, request: backup_pb2.ReadRequest, context: Context) -> backup_pb2.ReadResponse:
        if request.reader:
            self._node.keep_log_for(request.reader, request.after if request.HasField("after") else None)
        begin = time.time()
        index, revision, lineage, version = await self._node.read(
            _position_of, timeout_s=context.timeout_s, is_short=True
        )
        response = backup_pb2.ReadResponse(
            header=header(self._node, revision),
            stamp=backup_pb2.Stamp(begin=begin, end=time.time(), index=index, revision=revision),
            founder=lineage.founder,
            cluster_version=version,
        )
        try:
            self._add_entries(response, request, lineage)
        except StorageError as error:  # Only the temporary copy is lost.
            raise Unavailable(f"raftkv: {error}") from None
        return response

    def _add_entries(
        self, response: backup_pb2.ReadResponse, request: backup_pb2.ReadRequest, lineage: Lineage
    ) -> None:
        raft, index = self._node.raft, response.stamp.index
        last = min(request.after, index) if request.HasField("after") else index
        response.start.CopyFrom(self._position(last, lineage))
        response.is_compacted = last < min(index, raft.first_index - 1)
        if not response.is_compacted:
            size, limit = 0, min(index, last + RESPONSE_ENTRIES_MAX)
            bytes_max = min(max(request.bytes_max, RESPONSE_BYTES_MIN), RESPONSE_BYTES_MAX)
            while last < limit and size < bytes_max:
                last += 1
                entry = read_entry(raft.entry(last))
                response.entries.append(b"".join(encode_entry_parts(entry)))
                size += entry.size
        response.end.CopyFrom(self._position(last, lineage))

    async def report(self, status: backup_pb2.Status, _context: Context) -> backup_pb2.ReportResponse:
        if status.ByteSize() > STATUS_BYTES_MAX:
            raise InvalidArgument(f"raftkv: the status has {status.ByteSize()} bytes; allowed: {STATUS_BYTES_MAX}")
        return backup_pb2.ReportResponse(was_known=self.reports.add(status))

    def _position(self, index: int, lineage: Lineage) -> backup_pb2.Position:
        raft, term = self._node.raft, lineage.term_at(index)
        checksum = entry_checksum(read_entry(raft.entry(index)).data) if index >= raft.first_index else 0
        number = raft.term_at(index) or term.number
        return backup_pb2.Position(index=index, term=number, term_mark=term.mark, checksum=checksum)


def _position_of(machine: StateMachine) -> tuple[int, int, Lineage, int]:
    return machine.applied_index, machine.revision, machine.records.lineage, machine.records.cluster_version
