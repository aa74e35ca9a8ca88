"""An error that ends something which a member needs ends its process. An error in a report does not.

The flight record is a node's own list of elections and failures.
"""

import socket
import subprocess
import sys
from contextlib import contextmanager
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

import raftkv
from raftkv.errors import RequestError
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths

pytestmark = pytest.mark.long

PROGRAM = """
import os, pkgutil, sys
from raftkv.cli import main

def plant(owner, name):
    real = getattr(owner, name)
    def broken(*arguments, **options):
        if os.path.exists("break"):
            raise RuntimeError("a planted bug")
        return real(*arguments, **options)
    setattr(owner, name, broken)

for target in sys.argv[1].split():
    owner, _, name = target.rpartition(".")
    plant(pkgutil.resolve_name(owner), name)
main(["serve", *sys.argv[2:]])
"""


@contextmanager
def broken_member(servers, methods, *flags, scheme="http"):
    client, peer = servers.ports(2)
    urls = [f"--listen-client-urls={scheme}://127.0.0.1:{client}", f"--listen-peer-urls=http://127.0.0.1:{peer}"]
    command = [sys.executable, "-c", PROGRAM, methods, *urls, *flags]
    with subprocess.Popen(command, cwd=servers.directory, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("ready to serve" in line for line in process.stderr)
            (servers.directory / "break").touch()
            yield process, client
        finally:
            process.kill()


def assert_ends_with_the_bug(process):
    _, log = process.communicate(timeout=30)
    assert process.returncode == 1
    assert "stopping: a planted bug" in log


@pytest.mark.parametrize(
    "methods",
    [
        "raftkv.raft.Raft.tick raftkv.node.health.flight_record.FlightRecord.failed",
        "raftkv.node.inbox.Inbox.wake_now",
        "os.statvfs",
    ],
    ids=["a tick and its report", "the ticker", "a thread"],
)
def test_a_member_ends_after_a_bug_in(servers, methods):
    with broken_member(servers, methods) as (process, _):
        assert_ends_with_the_bug(process)


def test_a_member_ends_if_it_can_accept_no_more_connections(servers):
    with broken_member(
        servers, "raftkv.net.listeners.time_per_iteration.TimePerIteration.wait", "--auto-tls", scheme="https"
    ) as (
        process,
        port,
    ):
        socket.create_connection(("127.0.0.1", port)).close()

        assert_ends_with_the_bug(process)


def test_a_member_serves_after_a_bug_in_its_report_and_metrics(servers):
    with broken_member(servers, "raftkv.server.certificate_dates.CertificateDates.poll") as (_, port):
        endpoint = f"127.0.0.1:{port}"
        with Caller([endpoint], Timeouts(call_s=20, dial_s=20)) as caller, pytest.raises(RequestError):
            caller.call(paths.NODE_REPORT)
        with pytest.raises(HTTPError, match="500") as failure:
            build_opener(ProxyHandler({})).open(f"http://{endpoint}/metrics")
        failure.value.close()

        with raftkv.connect(endpoint) as kv:
            assert kv.put("key", "value")
