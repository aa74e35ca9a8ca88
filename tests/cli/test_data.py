"""`raftkv data`, and other commands on the directory of a stopped node.

Data is *set aside* when a member moves damaged or outdated files into a subdirectory, instead of deleting them.
docs/glossary.md explains *founder*.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import raftkv as library
from tests.server.process import servers_in
from tests.test_cluster_files import NAMESPACES, require_namespaces


@pytest.fixture
def stopped(tmp_path):
    with servers_in(tmp_path) as servers:
        node = servers.start().ready()
        with library.connect(node.endpoint) as kv:
            kv.put("a", "1")
        node.stop()
        return ("--data-dir", str(node.data_dir))


def status(raftkv, stopped):
    return json.loads(raftkv("data", "status", *stopped, "-w", "json").out)


@pytest.mark.long
def test_data_that_was_set_aside_is_listed_and_put_back_unchanged(raftkv, stopped):
    before = status(raftkv, stopped)
    assert (before["data"]["member"], before["data"]["revision"], before["set_aside"]) == ("default", 2, [])
    assert before["data"]["founder"].encode() in raftkv("data", "status", *stopped).out

    assert raftkv("data", "set-aside", *stopped).code == 0

    between = status(raftkv, stopped)
    assert (between["data"], [one["data"] for one in between["set_aside"]]) == (None, [before["data"]])
    assert b"holds no data" in raftkv("data", "set-aside", *stopped).err
    assert between["set_aside"][0]["name"].encode() in raftkv("data", "put-back", *stopped, "other").err
    assert raftkv("data", "put-back", *stopped).code == 0
    assert status(raftkv, stopped) == before
    assert b"no data was set aside" in raftkv("data", "put-back", *stopped).err


@pytest.mark.long
@pytest.mark.parametrize("command", ["status", "set-aside", "put-back"])
def test_other_directories_and_running_members_are_left_alone(raftkv, tmp_path, command):
    assert b"is not a data directory" in raftkv("data", command, "--data-dir", str(tmp_path / "typo")).err
    assert list(tmp_path.iterdir()) == []
    with servers_in(tmp_path) as servers:
        node = servers.start().ready()

        assert b"is in use by process" in raftkv("data", command, "--data-dir", str(node.data_dir)).err


@pytest.mark.long
def test_commands_that_only_read_work_on_a_read_only_disk(stopped, tmp_path):
    require_namespaces()
    script = """
        mount --bind "$1" "$1"; mount -o remount,bind,ro "$1"
        "$0" -m raftkv snapshot save --data-dir "$1" saved.db
        "$0" -m raftkv snapshot restore "$1/state/data.mdb" --skip-hash-check --data-dir restored
        "$0" -m raftkv why --data-dir "$1"
        "$0" -m raftkv data status --data-dir "$1" -w json
    """

    done = subprocess.run(
        [*NAMESPACES, "sh", "-ec", script, sys.executable, stopped[1]], cwd=tmp_path, capture_output=True, timeout=120
    )

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1])["data"]["revision"] == 2


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
def test_commands_of_root_leave_all_files_to_the_user_of_the_member(raftkv, stopped, tmp_path):
    data_dir, volume, saved = Path(stopped[1]), tmp_path / "volume", str(tmp_path / "saved.db")
    volume.mkdir()
    subprocess.run(["chown", "-R", "4000:4001", data_dir, volume], check=True)

    def owners():
        return {(file.stat().st_uid, file.stat().st_gid) for file in (*data_dir.rglob("*"), *volume.rglob("*"))}

    for command in (
        ("defrag", *stopped),
        ("data", "set-aside", *stopped),
        ("data", "put-back", *stopped),
        ("snapshot", "save", saved, *stopped),
        ("snapshot", "restore", saved, "--data-dir", str(volume)),
    ):
        assert (raftkv(*command).code, owners()) == (0, {(4000, 4001)}), command
    assert b"chown -R 4000" in raftkv("snapshot", "restore", saved, "--data-dir", str(volume / "new")).err
