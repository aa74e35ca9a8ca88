"""``python cluster/local.py``, whose commands are separate processes."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.lab.conftest import SERVER_COMMAND

pytestmark = pytest.mark.long

SCRIPT = Path(__file__).parents[3] / "cluster" / "local.py"
Run = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Run]:
    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, str(SCRIPT), *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)

    yield run
    run("down")


def up(run: Run, nodes: int, *options: str) -> str:
    done = run("up", "--nodes", str(nodes), "--no-proxy", "--command", " ".join(SERVER_COMMAND), *options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def states(run: Run) -> dict[str, str]:
    return {node["name"]: node["state"] for node in json.loads(run("status", "--json").stdout)["nodes"]}


def test_a_cluster_is_started_broken_healed_and_stopped_by_shell_commands(run: Run, tmp_path: Path) -> None:
    shown = up(run, 3)
    assert "export ETCDCTL_ENDPOINTS=127.0.0.1:" in shown
    assert (tmp_path / ".raftkv/local/cluster.json").exists()
    assert states(run) == {"n1": "running", "n2": "running", "n3": "running"}

    assert run("kill", "n2").returncode == 0
    assert run("pause", "n3").returncode == 0
    assert states(run) == {"n1": "running", "n2": "killed", "n3": "paused"}

    assert run("resume").returncode == 0
    assert run("restart").returncode == 0
    assert states(run) == {"n1": "running", "n2": "running", "n3": "running"}
    assert "leader" in run("status").stdout
    assert run("logs", "n1", "-n", "1").stdout.startswith("n1 | ")
    killed = run("kill", "leader")
    assert (killed.returncode, killed.stdout) == (0, "")
    assert killed.stderr in [f"killing n{number}, the leader\n" for number in (1, 2, 3)]
    assert sorted(states(run).values()) == ["killed", "running", "running"]

    assert run("down").returncode == 0
    assert not (tmp_path / ".raftkv/local").exists()


def test_a_cluster_starts_with_a_voter_in_each_zone_and_commands_hit_whole_zones(run: Run) -> None:
    def not_running_after(*command: str) -> dict[str, str]:
        done = run(*command)
        assert done.returncode == 0, done.stderr
        return {name: state for name, state in states(run).items() if state != "running"}

    started = run("up", "--nodes", "6", "--zones", "a,b,[/c]", "--", "--voters", "3")
    assert (started.returncode, started.stderr) == (0, "")
    rows = [line.split() for line in run("status").stdout.splitlines()[1:7]]
    assert [row[-1] for row in rows] == ["a", "b", "[/c]"] * 2
    assert sorted(row[-1] for row in rows if "spare" in row) == ["[/c]", "a", "b"]

    assert not_running_after("pause", "--zone", "B") == {"n2": "paused", "n5": "paused"}
    assert not_running_after("resume", "--zone", "b") == {}
    assert run("stop", "n1").returncode == 0
    assert not_running_after("kill", "--zone", "a") == {"n1": "stopped", "n4": "killed"}
    assert run("kill", "--zone", "a").stderr == "Error: no node of zone a is running\n"
    assert not_running_after("restart", "--zone", "a") == {}
    assert not_running_after("stop", "--zone", "b") == {"n2": "stopped", "n5": "stopped"}
    assert run("partition", "--zone", "a").stdout == "cut: n1,n4 | n2,n3,n5,n6\n"
    assert run("kill", "--zone", "d").stderr == "Error: no zone 'd' in this cluster; it has [/c], a, b\n"


def test_up_warns_if_one_zone_holds_the_quorum(run: Run) -> None:
    done = run("up", "--zones", "a,b", "--no-proxy")

    assert done.returncode == 0
    assert done.stderr.startswith("Warning: the cluster stops if it loses zone a. ")


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [("a,,b", "allowed: names of 1 to"), ("a,b,c,d", "at least 4 nodes"), ("a,b -- --zone=c", "either --zones or")],
)
def test_up_refuses_zones_that_cannot_be_dealt(run: Run, arguments: str, complaint: str) -> None:
    done = run("up", "--zones", *arguments.split())

    assert done.returncode != 0
    assert complaint in done.stderr


def test_a_kept_cluster_restarts_with_its_data_and_its_gateway(run: Run) -> None:
    shown = up(run, 1, "--gateway")
    (url,) = [word for word in shown.split() if word.endswith("/v3/")]
    assert run("down", "--keep-data").returncode == 0
    assert states(run) == {"n1": "stopped"}

    again = run("up")
    assert again.returncode == 0
    assert url in again.stdout.split()
    assert states(run) == {"n1": "running"}
    with urlopen(url.replace("/v3/", "/version")) as answer:  # cluster/local.py chooses the server.
        assert answer.status == 200


def test_mistakes_in_raftkv_local_commands_get_one_line(run: Run, tmp_path: Path) -> None:
    absent = run("status")
    assert absent.returncode == 1
    assert absent.stderr == f"Error: no cluster in {tmp_path}/.raftkv/local (cluster.json is missing)\n"

    up(run, 1)

    for arguments, complaint in {
        ("kill", "n9"): "no node 'n9' in this cluster; it has n1",
        ("kill", "--zone", "a"): "no zone 'a' in this cluster; it has no zones",
        ("up",): "is running; `status` shows it",
        ("partition", "n1|n2"): "no node 'n2'",
        ("restart",): "all nodes are running; name those to restart: n1",
        ("resume", "n7"): "no node 'n7'",
    }.items():
        done = run(*arguments)
        assert done.returncode == 1
        assert complaint in done.stderr
        assert done.stderr.count("\n") == 1
    assert run("up", "--nodes", "99").returncode == 2


def test_raftkv_local_names_the_missing_server_extra() -> None:
    program = f"import runpy, sys\nsys.modules['click'] = None\nrunpy.run_path({str(SCRIPT)!r}, run_name='__main__')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=60)

    (line,) = done.stderr.splitlines()
    assert (done.returncode, line.partition(": pip")[0]) == (1, "Error: cluster/local.py needs the server extra")
