"""Reports the name servers, files and log outputs that fail or hang, and for which this process no longer waits.

It uses the last addresses of such names (`remembered_names`) and the last content of such files (`silent_files`), and
drops log lines.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from raftkv.net.addresses import are_urls, host_of
from raftkv.net.lookup import REFRESH_S, remembered_names
from raftkv.pb import report_pb2, rpc_pb2
from raftkv.raft.types import NodeId
from raftkv.server.audit import AuditLog, open_logs
from raftkv.system.log_output import LogOutput, outputs
from raftkv.system.watched_files import silent_files

FAILING_S: Final = 1.5 * REFRESH_S
"""Name servers count as failing after this time. One lost packet delays a single lookup by five seconds."""


def surroundings(members: Iterable[rpc_pb2.Member], absent: Collection[NodeId]) -> report_pb2.Surroundings:
    """Return the report. It ignores the host names of `absent` members: the lookup of a stopped container can fail even
    at a working name server.
    """
    ignored = {host_of(url) for one in members if one.ID in absent for url in one.peerURLs if are_urls([url])}
    logs: list[LogOutput | AuditLog] = [*outputs, *open_logs]
    return report_pb2.Surroundings(
        remembered_names=[name for name in remembered_names(for_s=FAILING_S) if name not in ignored],
        silent_files=map(_printable, silent_files()),
        logs=[
            report_pb2.Log(name=_printable(one.name), dropped_lines=one.dropped_count, trouble=one.trouble)
            for one in logs
        ],
    )


def _printable(path: str) -> str:
    """Protobuf refuses a path that is not UTF-8."""
    return path.encode(errors="backslashreplace").decode()
