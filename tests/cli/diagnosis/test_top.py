"""`raftkv top` on real nodes: once for a file, and live on a terminal.

A drill (`raftkv drill`) injects faults into a running cluster. `healthy` builds the reports of a healthy cluster.
"""

from __future__ import annotations

import io
import os
import pty
import re
import subprocess
import sys
import termios
import time
from collections.abc import Iterator

import pytest
from rich.console import Console

from raftkv.cli.diagnosis.top_view import Screen
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import report_pb2
from tests.cli.conftest import Command
from tests.diagnosis.doctor.reports import cluster_of, healthy
from tests.diagnosis.doctor.zoned import ZonedClusterModel
from tests.failover.conftest import LONG_TIMEOUT_FLAGS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.temporary(
        proxy=False, flags=LONG_TIMEOUT_FLAGS, parent=tmp_path_factory.mktemp("top")
    ) as cluster:
        cluster.up()
        yield cluster


@pytest.mark.long
def test_top_runs_on_a_terminal_until_ctrl_c(cluster: LocalCluster) -> None:
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "raftkv", "--endpoints", cluster.endpoint("n2"), "top", "--interval", "100ms"]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True) as process:
        os.close(theirs)
        shown = b""
        while shown.count(b"more may fail") < 3:
            shown += os.read(ours, 65536)
        process.send_signal(2)
        while process.poll() is None:
            try:
                os.read(ours, 65536)
            except OSError:  # The other end is closed.
                break
        assert process.wait(20) == 130
    os.close(ours)


@pytest.mark.long
def test_q_ends_top_and_restores_the_terminal(cluster: LocalCluster) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    command = [sys.executable, "-m", "raftkv", "--endpoints", cluster.endpoint("n2"), "top", "--interval", "1m"]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True) as process:
        shown = b""
        while b"more may fail" not in shown:
            shown += os.read(ours, 65536)
        os.write(ours, b"xq")
        assert process.wait(20) == 0
    assert termios.tcgetattr(theirs) == before
    os.close(theirs)
    os.close(ours)


@pytest.mark.long
@pytest.mark.usefixtures("busy_host")
def test_top_without_a_terminal_prints_the_cluster_once(raftkv: Command, cluster: LocalCluster) -> None:
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.wait_for_leader(other_than=leader)

    outcome = raftkv("--endpoints", ",".join(cluster.endpoints.values()), "top", "--interval", "100ms")

    text = outcome.out.decode()
    assert (outcome.code, outcome.err) == (0, b"")
    successor, _, rest = text.removeprefix("0 more may fail   ").partition(" ")
    assert successor in set(cluster.names) - {leader}, text
    assert rest.startswith("leads term ")
    assert re.search(rf"^{leader} +silent .*connection refused", text, re.M)
    assert re.search(rf"^{successor} +leader +0 ", text, re.M)
    assert f"no other member may fail: {leader} is already missing" in text
    assert re.search(
        rf"^\d{{4}}-\d\d-\d\d \d\d:\d\d:\d\d  {leader} died; n\d became leader in term \d+ after", text, re.M
    )
    assert "\x1b" not in text


def test_top_shows_the_zones_and_which_losses_would_stop_the_cluster() -> None:
    screen = Screen()
    screen.add(ZonedClusterModel.of("a1 a2 b1", "c1", down={"c1"}).cluster())
    console = Console(width=140, file=io.StringIO())

    console.print(screen.draw())

    text = console.file.getvalue()
    assert text.splitlines()[1:3] == ["zone c is down", "the loss of zone a would stop the cluster"]
    assert re.search(r"(?m)^c +c1 +silent", text)


def test_top_shows_broken_links_and_the_last_drill() -> None:
    reports = healthy()
    reports["n3"].links[0].trouble = "cut off by a drill"
    for report in reports.values():
        report.drill.CopyFrom(report_pb2.Drill(at=time.time() - 120, passed=True, outage=0.022))
    screen = Screen()
    screen.add(cluster_of(reports))
    console = Console(width=140, file=io.StringIO())

    console.print(screen.draw())

    text = console.file.getvalue()
    assert "n3 and n1 cannot reach each other: cut off by a drill\n" in text
    assert "last drill passed 2 min 0 s ago: at most 22 ms without a write or a read\n" in text


@pytest.mark.long
def test_top_without_a_reachable_node_prints_one_line(raftkv: Command, dead_endpoint: str) -> None:
    outcome = raftkv("--endpoints", dead_endpoint, "top")

    assert (outcome.code, outcome.out) == (1, b"")
    assert outcome.err.decode().startswith(f"Error: no node answers: {dead_endpoint}: ")
