"""`raftkv demo`, which kills the leader of a local cluster under load, with real processes but without a terminal."""

from __future__ import annotations

import io
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from rich.console import Console

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill import demo
from raftkv.lab.drill.demo import Reviver
from raftkv.system.process import wait_until
from tests.lab.conftest import KNOWS_PEER_DIAL, SERVER_COMMAND, MakeCluster
from tests.support import WAIT_S


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of temporary clusters."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return tmp_path


@pytest.fixture
def console() -> Console:
    return Console(file=io.StringIO(), width=200)


def shown(console: Console) -> str:
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue()


@pytest.mark.long
def test_the_demo_passes_and_leaves_no_process_and_no_file(scratch: Path, console: Console) -> None:
    status = demo.run(console, command=SERVER_COMMAND, proxy=KNOWS_PEER_DIAL)

    text = shown(console)
    assert status == 0, text
    assert re.search(r"kill -9 \d+: killed the leader, n\d", text)
    assert re.search(r"longest time without an acknowledged write was [\d,]+ ms", text)
    assert re.search(r"all [\d,]+ acknowledged writes are there", text)
    assert "all nodes have the same hash" in text
    assert list(scratch.iterdir()) == []


@pytest.mark.rotated
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_demo_leaves_no_process_and_no_file(scratch: Path, number: signal.Signals) -> None:
    script = (
        "import sys; from rich.console import Console; from raftkv.lab.drill import demo;"
        "demo.run(Console(), command=sys.argv[1:], proxy=False)"
    )
    command = [sys.executable, "-c", script, *SERVER_COMMAND]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if "is the leader" in line:
                break
        process.send_signal(number)
        assert process.wait(WAIT_S) != 0

    assert wait_until(lambda: list(scratch.iterdir()) == [], WAIT_S)


@pytest.mark.long
def test_the_demo_restarts_a_crashed_node_but_not_a_killed_one(
    make_cluster: MakeCluster,
) -> None:
    cluster: LocalCluster = make_cluster(nodes=2)
    cluster.start()
    pid = cluster.pid("n1")
    assert pid is not None

    with Reviver(cluster, after_s=0.1):
        cluster.kill("n2")
        os.kill(pid, signal.SIGKILL)
        assert wait_until(lambda: cluster.pid("n1") not in (None, pid), 30)

    assert cluster.process_state("n2") == "killed"
