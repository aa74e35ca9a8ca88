"""Watches of etcd3gw, which parses each HTTP chunk as one message. Its own suite has only small events."""

from __future__ import annotations

import os
from collections.abc import Iterator
from queue import Queue

import pytest
from etcd3gw.client import Etcd3Client
from etcd3gw.utils import _increment_last_byte
from etcd3gw.watch import Watcher

WAIT_S = 20.0


@pytest.fixture
def client() -> Etcd3Client:
    host, _, port = os.environ["TESTED_SERVER"].rpartition(":")
    return Etcd3Client(host, int(port), api_path="/v3/")


@pytest.fixture
def events(client: Etcd3Client) -> Iterator[Queue]:
    found: Queue = Queue()
    watcher = Watcher(client, "large/", found.put, range_end=_increment_last_byte("large/"), prev_kv=True)
    yield found
    watcher.stop()
    client.delete_prefix("large/")


def test_a_watch_continues_after_a_large_value(client: Etcd3Client, events: Queue) -> None:
    values = [b"v" * 1_100_000, b"small"]

    for value in values:
        client.put("large/key", value)

    assert [events.get(timeout=WAIT_S)["kv"]["value"] for _ in values] == values


def test_a_watch_continues_after_a_large_deletion(client: Etcd3Client, events: Queue) -> None:
    for number in range(30):
        client.put(f"large/{number}", b"v" * 50_000)

    client.delete_prefix("large/")
    client.put("large/last", b"")

    kinds = [events.get(timeout=WAIT_S).get("type", "PUT") for _ in range(61)]
    assert kinds == ["PUT"] * 30 + ["DELETE"] * 30 + ["PUT"]
