"""Reports the name servers, files and logs for which this process no longer waits."""

from __future__ import annotations

from raftkv.net.lookup import remembered_names
from raftkv.pb import report_pb2
from raftkv.server.audit import AuditLog, open_logs
from raftkv.system.log_output import LogOutput, outputs
from raftkv.system.watched_files import silent_files


def surroundings() -> report_pb2.Surroundings:
    logs: list[LogOutput | AuditLog] = [*outputs, *open_logs]
    return report_pb2.Surroundings(
        remembered_names=remembered_names(),
        silent_files=map(_printable, silent_files()),
        logs=[
            report_pb2.Log(name=_printable(one.name), dropped_lines=one.dropped_count, trouble=one.trouble)
            for one in logs
        ],
    )


def _printable(path: str) -> str:
    """Protobuf refuses a path that is not UTF-8."""
    return path.encode(errors="backslashreplace").decode()
