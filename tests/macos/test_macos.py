"""A member, the demo and test clusters run without the calls that only Linux has. See `site/sitecustomize.py`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.needs import needs
from tests.support import PROGRAM_S

pytestmark = needs("ps")

MEMBER = """
import pathlib, sys, raftkv
from raftkv.system.process import ProcessRef

assert sys.platform == "darwin" and not pathlib.Path("/proc/self").exists()
for _ in range(2):
    with raftkv.member(sys.argv[1], linger=0) as kv:
        print(kv.increment("starts"))
        member = ProcessRef.of(int(pathlib.Path(sys.argv[1], "node/LOCK").read_text()))
        assert member.alive
    assert not member.alive
"""

CLUSTER = """
import raftkv.testing

with raftkv.testing.cluster(1) as cluster, cluster.connect() as kv:
    kv.put("k", "v")
    cluster.kill(*cluster.names)
    cluster.start(*cluster.names)
    print(kv.get("k").text)
"""

TOKEN = """
import os, subprocess
from raftkv.system.process import processes_with

token = str(os.getpid())
pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
with subprocess.Popen(["cat"], env={**os.environ, "TEST_TOKEN": token}, **pipes) as child:
    child.stdin.write(b".")
    child.stdout.read(1)  # Popen can return before the kernel shows the environment of the new program.
    print([process.pid for process in processes_with("TEST_TOKEN", token)] == [child.pid])
"""

LOG = """
import os, pathlib, sys
from raftkv.storage.files import OsFileSystem

os.fsync = lambda _: print("flushed")
files = OsFileSystem()
for is_synced in (True, False):
    handle = files.open(pathlib.Path(sys.argv[1]), create=True, is_synced=is_synced)
    files.write(handle, b"entry", 0)
    files.close(handle)
"""


def on_macos(*arguments: object) -> str:
    """Run Python, and return its output."""
    path = os.pathsep.join(filter(None, (str(Path(__file__).with_name("site")), os.environ.get("PYTHONPATH"))))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    done = subprocess.run(
        [sys.executable, *map(str, arguments)],
        env={**environment, "PYTHONPATH": path},
        capture_output=True,
        text=True,
        timeout=2 * PROGRAM_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.long
def test_a_member_starts_stops_and_starts_again_where_only_linux_could_bind_its_socket(tmp_path: Path) -> None:
    directory = tmp_path / ("d" * max(1, 105 - len(f"{tmp_path}//member.sock")))

    assert on_macos("-c", MEMBER, directory).split() == ["1", "2"]


@pytest.mark.long
def test_a_test_cluster_survives_a_kill() -> None:
    assert on_macos("-c", CLUSTER).split() == ["v"]


@pytest.mark.long
def test_the_demo_passes() -> None:
    assert on_macos("-m", "raftkv", "demo", "--plain")


def test_the_processes_of_a_cluster_are_found_without_proc() -> None:
    assert on_macos("-c", TOKEN).split() == ["True"]


def test_a_synced_write_flushes_the_cache_of_the_drive(tmp_path: Path) -> None:
    assert on_macos("-c", LOG, tmp_path / "log").split() == ["flushed"]
