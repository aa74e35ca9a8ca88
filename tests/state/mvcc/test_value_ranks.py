"""A write sorts values that do not fit into memory, with the same result as otherwise.

A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import value_ranks
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_txn


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(Store(tmp_path, map_bytes=128 << 20)) as opened:
        yield opened


def put(store: Store, key: bytes, value: bytes) -> None:
    apply_txn(store, rpc_pb2.TxnRequest(success=[{"request_put": {"key": key, "value": value}}]), wanted=False)


def sorted_in_a_write(store: Store, **options: object) -> list[bytes]:
    sort = {"key": b"k", "range_end": b"l", "sort_target": "VALUE", "keys_only": True, **options}
    request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"other"}}, {"request_range": sort}])
    return [one.key for one in apply_txn(store, request, wanted=True).responses[1].response_range.kvs]


def limit_memory(monkeypatch: pytest.MonkeyPatch, limit_bytes: int) -> None:
    monkeypatch.setattr(value_ranks, "HELD_BYTES_MIN", 0)
    monkeypatch.setattr(value_ranks, "memory_limit_bytes", lambda: limit_bytes)


@pytest.mark.parametrize("limit_bytes", [0, 8])
@pytest.mark.parametrize("limit", [0, 150])
@pytest.mark.parametrize("order", ["ASCEND", "DESCEND"])
def test_values_on_disk_have_the_same_order(
    store: Store, order: str, limit: int, limit_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, values = random.Random(0), {}
    for number in range(300):
        start = chance.choice([b"", b"a"]) + bytes(chance.choice([0, 126, 127, 128, 512, 513, 20_000]))
        values[b"k%03d" % number] = start + chance.choice([b"", b"\0", b"a", b"b", b"a" * 20_000])
        put(store, b"k%03d" % number, values[b"k%03d" % number])
    limit_memory(monkeypatch, limit_bytes)

    found = sorted_in_a_write(store, sort_order=order, limit=limit)

    assert found == sorted(values, key=values.get, reverse=order == "DESCEND")[: limit or None]


def test_a_write_sorts_more_values_than_its_memory_holds(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(200):
        put(store, b"k%03d" % number, bytes([number]) * 100_000)
    limit_memory(monkeypatch, 8 << 20)

    tracemalloc.start()
    try:
        count = len(sorted_in_a_write(store, sort_order="ASCEND"))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert count == 200
    assert peak_bytes < 8 << 20
