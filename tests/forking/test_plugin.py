"""A forked node or command looks like an executed one. These tests also pass with forking turned off.

To save time, tests fork their nodes from a *template*, a process that already has the imports. The doctor is the
health check `raftkv doctor`. `production` runs three members with TLS and users, called a *site*.
"""

import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.system.process import ProcessRef, family_of, processes_with
from tests.forking.commands import FORKED, ROOT
from tests.forking.launching import launcher
from tests.forking.plugin import REAL_STARTS, is_enabled
from tests.rigs.production import production
from tests.server.process import servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long

WAITING = """
import time
from raftkv.lab.cluster import LocalCluster

def test_waiting(tmp_path):
    with LocalCluster.temporary(nodes=1, parent=tmp_path) as cluster:
        cluster.up()
        print("ready", flush=True)
        time.sleep(120)
"""

STARTING = """
from raftkv.lab.cluster import LocalCluster

with LocalCluster.temporary(nodes=1) as cluster:
    cluster.up()
    print(cluster.state.nodes["n1"].process.pid, flush=True)
    input()
"""
REPORTING = """
import atexit, os, sys

atexit.register(print, "at exit")
print(__name__, sys.argv, repr(sys.path[0]), os.getcwd(), os.environ["WORD"], os.getpgrp() == os.getpid(), input())
sys.exit(3)
"""
SLEEPING = "import os, time; print(os.getpid(), flush=True); time.sleep(120)"


def is_forked(pid):
    return Path(f"/proc/{pid}/cmdline").read_bytes().endswith(b"\0" * 100)


def test_a_forked_node_is_a_child_with_its_own_arguments_directory_and_exit_code(tmp_path):
    with servers_in(tmp_path) as servers:
        node = servers.start().ready()
        entry = Path(f"/proc/{node.process.pid}")

        assert is_forked(node.process.pid) == is_enabled()
        assert (entry / "cmdline").read_text().rstrip("\0").split("\0") == node.process.args
        assert (entry / "cwd").samefile(tmp_path)
        assert node.stop(signal.SIGKILL) == -signal.SIGKILL


def test_the_forked_processes_of_a_cluster_have_its_token_and_their_own_sessions():
    with LocalCluster.temporary(nodes=2) as cluster:
        cluster.up()
        found = processes_with(TOKEN_VARIABLE, cluster.state.token)

        assert set(found) >= set(cluster.state.processes)
        assert all(os.getsid(one.pid) == one.pid for one in cluster.state.processes)
        assert all(is_forked(one.pid) == is_enabled() for one in cluster.state.processes)


@pytest.mark.parametrize(
    "words", ["--help", "serve --help", "serve --nothing", "get", "doctor --nothing", "cluster --help"]
)
def test_a_forked_command_has_the_output_and_exit_code_of_an_executed_one(words):
    command = [sys.executable, "-m", "raftkv", *words.split()]

    forked, real = (subprocess.run([*start, *command], capture_output=True) for start in ([], ["env"]))

    assert (forked.returncode, forked.stdout, forked.stderr) == (real.returncode, real.stdout, real.stderr)


@pytest.mark.parametrize(
    "variables", [{"PYTHONHASHSEED": "77"}, {"PYTHONPATH": "."}, pytest.param({}, marks=pytest.mark.real_starts)]
)
def test_a_node_is_executed_on_request_or_if_its_interpreter_would_start_differently(tmp_path, variables):
    with servers_in(tmp_path) as servers:
        assert not is_forked(servers.start(environment=variables).ready().process.pid)


def test_a_member_behind_a_wrapper_is_forked_with_the_wrappers_flags_and_variables():
    with production(nodes=1) as site:
        pid = site.cluster.state.nodes["n1"].process.pid

        assert is_forked(pid) == is_enabled()
        assert b"--client-cert-auth" in Path(f"/proc/{pid}/cmdline").read_bytes()
        assert b"RAFTKV_" in Path(f"/proc/{pid}/environ").read_bytes()


def test_a_forked_program_forks_its_own_nodes_and_leaves_no_process_if_it_is_killed():
    command = [sys.executable, "-c", FORKED + STARTING]

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        node = ProcessRef.of(int(program.stdout.readline()))
        family = family_of(program.pid)
        assert node in family
        assert is_forked(node.pid) == is_enabled()
        program.kill()

    wait_for(lambda: not any(process.alive for process in family), "the end of all processes")


def test_a_forked_program_sees_and_prints_the_same_as_an_executed_one(tmp_path):
    options = {"cwd": tmp_path, "env": os.environ | {"WORD": "w"}, "input": b"line", "process_group": 0}

    forked, real = (
        subprocess.run([sys.executable, "-c", start + REPORTING, "a"], capture_output=True, **options)
        for start in (FORKED, "")
    )

    assert (forked.returncode, forked.stdout, forked.stderr) == (3, real.stdout, b"")


def test_a_launched_command_has_the_surroundings_and_exit_code_of_its_shell_command(tmp_path):
    with launcher() as words:
        lines = (shlex.join([*start, sys.executable, "-c", FORKED + REPORTING]) for start in (words, ["env"]))
        launched, real = (
            subprocess.run(f"echo line | WORD=w {line}", shell=True, cwd=tmp_path, capture_output=True)
            for line in lines
        )

    assert (launched.returncode, launched.stdout, launched.stderr) == (3, real.stdout, b"")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_signal_for_a_launcher_ends_its_command(number):
    with (
        launcher() as words,
        subprocess.Popen([*words, sys.executable, "-c", FORKED + SLEEPING], stdout=subprocess.PIPE) as process,
    ):
        command = ProcessRef.of(int(process.stdout.readline()))

        process.send_signal(number)

        assert process.wait() == -number
        wait_for(lambda: not command.alive, "the end of the command")


def test_no_template_or_node_outlives_a_killed_pytest(tmp_path):
    (tmp_path / "test_a.py").write_text(WAITING)
    command = [sys.executable, "-m", "pytest", "-p", "tests.forking.plugin", "-qs", "--basetemp=temporary"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as run:
        assert b"ready\n" in run.stdout
        family = family_of(run.pid)
        run.kill()

    assert len(family) >= 4
    wait_for(lambda: not any(process.alive for process in family), "the end of all processes")


def test_the_files_with_real_starts_exist():
    assert [name for name in REAL_STARTS if not (ROOT / name).exists()] == []
