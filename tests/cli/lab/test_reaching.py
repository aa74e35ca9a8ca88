"""The commands say how to reach the local cluster.

The doctor is the health check `raftkv doctor`.
"""

import shlex
from urllib.request import urlopen

import pytest

from raftkv.lab.cluster import LocalCluster

COMMANDS = [
    "put a 1",
    "ls",
    "watch a",
    "lock a",
    "queue count a",
    "doctor",
    "endpoint status",
    "endpoint health",
    "top --once",
    "why",
]


@pytest.mark.long
def test_a_command_that_finds_no_server_gives_the_export_of_a_running_cluster(
    raftkv, dead_endpoint, monkeypatch, tmp_path
):
    def error_of(command):
        done = raftkv("--endpoints", dead_endpoint, "--dial-timeout=0.2s", "--command-timeout=0.5s", *command.split())
        return done.err.decode()

    with LocalCluster.temporary(nodes=1, proxy=False, tls=True, parent=tmp_path) as cluster:
        cluster.up()
        monkeypatch.setenv("RAFTKV_LOCAL_DIR", str(cluster.directory))
        export = raftkv("cluster", "status").out.decode().splitlines()[-1]
        assert "export" not in error_of("get a")
        monkeypatch.setattr("raftkv.cli.lab.reaching.DEFAULT_ENDPOINT", dead_endpoint)

        assert [command for command in COMMANDS if export not in error_of(command)] == []

        for assignment in shlex.split(export)[1:]:
            monkeypatch.setenv(*assignment.split("=", 1))
        assert raftkv("put", "a", "1").out == b"OK\n"
        cluster.kill("n1")
        assert "export" not in error_of("get a")


@pytest.mark.long
@pytest.mark.parametrize("gateway", [False, True])
def test_status_gives_the_page_of_a_running_node(raftkv, tmp_path, gateway):
    with LocalCluster.temporary(nodes=2, proxy=False, gateway=gateway, parent=tmp_path) as cluster:
        cluster.up()
        cluster.kill("n1")

        shown = raftkv("cluster", "status", "--dir", str(cluster.directory)).out.decode()

        with urlopen(shown.partition("live page: ")[2].split()[0]) as page:
            assert b"<html" in page.read()


def test_the_help_of_the_cluster_cuts_off_no_description(raftkv):
    assert b"..." not in raftkv("cluster", "--help").out.split(b"Commands:")[1]
