"""`raftkv ls`, which lists keys as folders, and `raftkv put --ttl`.

`call` runs a command at a server, once with raftkv and once with etcd.
"""

from __future__ import annotations

import json

import pytest

from raftkv import Client
from tests.cli.conftest import Command

pytestmark = pytest.mark.long


def test_ls_shows_one_level_with_the_keys_of_each_folder(call: Command, kv: Client) -> None:
    kv.put_many({f"app/cache/{number}/x": "" for number in range(1200)})
    kv.put_many({b"app/db": "", b"app/db/host": "", b"app/\x1b[2J\xff": "", b"other": ""})

    assert call("ls").out.decode().split() == ["1,203", "app/", "other"]
    assert call("ls", "app/").out.decode().split() == [
        *(r'"app/\x1b[2J\xff"', "1,200", "app/cache/", "app/db", "1", "app/db/")
    ]
    assert json.loads(call("ls", "app/d", "-w", "json").out) == [
        {"key": "app/db", "keys": 1},
        {"folder": "app/db/", "keys": 1},
    ]
    assert json.loads(call("ls", "nothing", "-w", "json").out) == []


@pytest.mark.parametrize("ttl", ["5m", "300"])
def test_put_with_a_ttl_lets_the_key_expire(call: Command, kv: Client, ttl: str) -> None:
    assert call("put", "a", "1", "--ttl", ttl).out == b"OK\n"

    assert 200 < kv.time_to_live("a") <= 300


@pytest.mark.parametrize("flags", ["0", "1500ms", "-5m", "soon", "5m --lease 1f", "5m --ignore-value"])
def test_a_refused_put_with_a_ttl_leaves_neither_key_nor_lease(call: Command, kv: Client, flags: str) -> None:
    before = set(kv.leases())

    refused = call("put", "a", "--ttl", *flags.split())

    assert (refused.code != 0, refused.err.count(b"\n"), kv.count()) == (True, 1, 0)
    assert set(kv.leases()) <= before
