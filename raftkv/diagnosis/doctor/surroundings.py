"""Names the members that continue without their name servers, their certificate files or their log output.

For `raftkv doctor`. `NodeReport.surroundings` has the state of these, and `trouble` is the text of an error.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding, Level
from raftkv.pb import report_pb2
from raftkv.wording import listed


def findings(cluster: Cluster) -> Iterator[Finding]:
    for report in cluster.reports:
        if names := list(report.surroundings.remembered_names):
            yield Finding(
                check="names",
                what=f"{report.name} uses remembered addresses for {listed(names)}: its name servers are silent or fail",
                why="it cannot follow a host that moves, or find a new member",
                mend=f"repair the name servers of {report.name}, or list working ones in its /etc/resolv.conf",
            )
        if files := list(report.surroundings.silent_files):
            yield Finding(
                check="files",
                what=f"{report.name} uses the last content of {listed(files)}: the file system does not respond",
                why="renewals and revocations do not apply, and the member could not start again",
                mend="repair the file system, or keep these files on a local disk",
            )
        for log in report.surroundings.logs:
            if log.trouble or log.dropped_lines:
                yield _of_log(report.name, log)


def _of_log(member: str, log: report_pb2.Log) -> Finding:
    if log.trouble:
        what = f"{member} cannot write its log to {log.name}: {log.trouble}; dropped lines: {log.dropped_lines}"
    else:
        what = f"{member} has dropped log lines for {log.name} since its start: {log.dropped_lines}"
    return Finding(
        check="log",
        level=Level.WARNING if log.trouble else Level.NOTE,
        what=what,
        why="the member continues, but its log is incomplete; raftkv why still explains failovers",
        mend="check the directory and the disk of the log, or the program that reads it",
    )
