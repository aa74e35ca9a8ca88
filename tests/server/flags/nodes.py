"""Nodes that can have peers, and their reports."""

from __future__ import annotations

from raftkv.lab.cluster.access import call
from raftkv.pb import paths, report_pb2
from tests.server.process import WAIT_S, ServerProcess, Servers
from tests.support import wait_for

WATCHDOGS_OFF = ("--watchdog-fsync", "0", "--watchdog-apply", "0", "--watchdog-loop", "0")


def start_member(servers: Servers, name: str, *flags: str) -> ServerProcess:
    """A node that advertises its real peer URL, so that others can join it."""
    (url,) = urls(servers, 1)
    peers = ("--listen-peer-urls", url, "--initial-advertise-peer-urls", url)
    return servers.start("--name", name, *peers, *flags, data_dir=servers.directory / name)


def urls(servers: Servers, count: int, scheme: str = "http") -> list[str]:
    return [f"{scheme}://127.0.0.1:{port}" for port in servers.ports(count)]


def report_of(endpoint: str) -> report_pb2.NodeReport:
    return call(endpoint, paths.NODE_REPORT, report_pb2.NodeRequest(), tls=None, timeout_s=WAIT_S)


def leads(endpoint: str) -> bool:
    report = report_of(endpoint)
    return report.leader == report.header.member_id


def wait_for_voters(endpoint: str, count: int) -> None:
    def all_vote() -> bool:
        report = report_of(endpoint)
        return len(report.voters) == count and not report.outgoing_voters

    wait_for(all_vote, f"{count} voters")
