"""`raftkv data` on the directory of a real node."""

from __future__ import annotations

import json

import pytest

import raftkv as library
from tests.server.process import servers_in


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
