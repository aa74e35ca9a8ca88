"""Keys that are too long for LMDB, beside short ones. `test_model` covers their history and order.

`upkeep` does the state machine's deferred work, such as compaction.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from raftkv.errors import KEY_TOO_LONG, InvalidArgument
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.long_keys import PIECE_BYTES
from raftkv.state.mvcc.reading import read_range_slices, read_short_range
from raftkv.state.mvcc.selection import select_slices
from raftkv.state.mvcc.store import Store
from raftkv.version import LONG_KEYS
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import all_key_values, apply, compact, delete, get, open_machine, put

LONG = b"long/" + b"k" * 600


def open_with_long_keys(path: Path) -> StateMachine:
    machine = open_machine(path)
    apply(machine, store_pb2.Command(raise_version=LONG_KEYS))
    return machine


def test_long_keys_are_refused_until_all_members_support_them(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    in_txn = rpc.RequestOp(request_put=rpc.PutRequest(key=LONG))

    answers = apply(machine, put(LONG), store_pb2.Command(txn=rpc.TxnRequest(success=[in_txn])))

    assert [type(answer) for answer in answers] == [InvalidArgument] * 2
    assert answers[0].message == KEY_TOO_LONG.format(limit=511)
    assert machine.range(rpc.RangeRequest(key=LONG[:511], range_end=b"\0")).count == 0
    machine.close()


def test_a_hash_in_progress_is_correct_when_the_first_long_key_is_written(tmp_path: Path) -> None:
    machine = open_with_long_keys(tmp_path)
    apply(machine, put(b"a"))
    expected = machine.hash_kv()

    later = machine.prepare_hash()
    apply(machine, put(LONG))

    assert later() == expected
    machine.close()


def keys_from(store: Store, start: bytes, end: bytes) -> list[bytes]:
    return [key for piece in select_slices(store, start, end, store.revision, 1000) for key, _ in piece.found]


def test_long_keys_are_stored_in_order(tmp_path: Path) -> None:
    rng = random.Random(1)
    lengths = [1, 511, 512, PIECE_BYTES, 2 * PIECE_BYTES, 2 * PIECE_BYTES + 1, 5000]
    store = Store(tmp_path, map_bytes=1 << 26)
    store.enable_long_keys()
    keys = {
        bytes(rng.choices(b"ab", k=2)) * (rng.choice(lengths) // 2) + bytes(rng.choices(b"abc", k=rng.randrange(3)))
        for _ in range(400)
    } - {b""}

    for key in rng.sample(sorted(keys), len(keys)):
        store.put(key, b"", 0)
        store.end_write()

    assert keys_from(store, b"", b"\0") == sorted(keys)
    for start in rng.sample(sorted(keys), 50):
        assert keys_from(store, start, b"b") == sorted(key for key in keys if start <= key < b"b")
    store.close()


class CountingCursor:
    """Counts the searches of a cursor."""

    def __init__(self, cursor) -> None:
        self._cursor = cursor
        self.searches = 0

    def __getattr__(self, name: str):
        return getattr(self._cursor, name)

    def set_range(self, key: bytes) -> bool:
        self.searches += 1
        return self._cursor.set_range(key)


def test_a_range_before_a_very_long_key_does_not_read_this_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each slice of the range would take 20 ms longer."""
    store = Store(tmp_path, map_bytes=1 << 26)
    store.enable_long_keys()
    store.put(b"b" * 100 * PIECE_BYTES, b"", 0)
    store.end_write()
    order = CountingCursor(store.long_keys.order._order)
    monkeypatch.setattr(store.long_keys.order, "_order", order)

    assert keys_from(store, b"a", b"b") == []

    assert order.searches < 5
    store.close()


def test_long_keys_are_deleted_with_their_lease(tmp_path: Path) -> None:
    machine = open_with_long_keys(tmp_path)
    apply(machine, grant(7), put(b"z", lease=7), put(LONG, lease=7), put(LONG + b"2", lease=7), put(LONG + b"2"))
    machine.close()

    machine = open_machine(tmp_path)
    assert machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=7, keys=True)).keys == [LONG, b"z"]
    apply(machine, revoke(7))

    assert list(all_key_values(machine)) == [LONG + b"2"]
    machine.close()


def test_compaction_removes_deleted_long_keys(tmp_path: Path) -> None:
    machine = open_with_long_keys(tmp_path)
    empty = machine.hash_kv().hash
    apply(machine, put(LONG), put(LONG), put(b"short"), delete(LONG, b"\0"))
    apply(machine, put(b"x"), delete(b"x"))
    apply(machine, compact(machine.revision, physical=True))
    while machine.upkeep.do_some():
        pass
    machine.close()

    machine = open_machine(tmp_path)  # Opening checks that nothing is left over.
    assert machine.hash_kv().hash == empty
    environment = machine._store.environment
    assert environment.index.txn.stat(environment.long_keys.order)["entries"] == 0
    machine.close()


@pytest.mark.long
@pytest.mark.parametrize("size", [512, 1_500_000])
def test_snapshots_contain_long_keys(tmp_path: Path, size: int) -> None:
    machine = open_with_long_keys(tmp_path / "state")
    apply(machine, put(b"k" * size, b"1"))
    meta = machine.prepare_snapshot()(tmp_path / "snapshot")

    other = open_machine(tmp_path / "other")
    other.install(tmp_path / "snapshot", meta)

    assert get(other, b"k" * size) == b"1"
    assert other.hash_kv() == machine.hash_kv()
    apply(other, put(b"k" * size + b"2", b"2"))
    assert len(all_key_values(other)) == 2
    machine.close()
    other.close()


def test_a_range_is_deleted_as_if_each_of_its_keys_were(tmp_path: Path) -> None:
    """Neighbours are deleted together: with their leases, among long keys, and in the counts that reads keep."""
    keys = [b"k%04d" % number for number in range(1500)]
    keys.insert(700, b"k0699" + b"long" * 200)
    operations = [rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key)) for key in keys]
    states = []
    for name, deletion in (
        ("range", delete(b"k", b"l")),
        ("each", store_pb2.Command(txn=rpc.TxnRequest(success=operations))),
    ):
        machine = open_with_long_keys(tmp_path / name)
        leases = (0, 5, 6, 7)
        apply(machine, *(grant(lease) for lease in leases[1:]), put(b"other", lease=6))
        apply(machine, *(put(key, lease=leases[place * 4 // len(keys)]) for place, key in enumerate(keys)))
        all_key_values(machine)

        apply(machine, deletion)

        held = [
            list(machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)).keys)
            for lease in leases[1:]
        ]
        states.append((machine.hash_kv(), all_key_values(machine), held))
        machine.close()
        open_with_long_keys(tmp_path / name).close()  # It is checked from end to end.

    assert states[0] == states[1]
    assert states[0][1:] == ({b"other": b"v"}, [[], [b"other"], []])


def test_long_keys_of_a_snapshot_survive_an_undone_transaction(tmp_path: Path) -> None:
    received, store = (Store(tmp_path / name, map_bytes=1 << 24) for name in ("received", "own"))
    for one in (received, store):
        one.enable_long_keys()
        one.put(LONG, b"v", 0)
        one.end_write()
    received.commit()
    received.close()
    store.close()  # Its own first long key was not committed.
    (tmp_path / "received" / DATA_FILE).replace(tmp_path / "own" / DATA_FILE)
    store.reopen()

    store.abort()  # As when LMDB's map is full.

    assert store.latest(LONG) is not None
    store.close()


@pytest.mark.parametrize("limit", [0, 1])
def test_a_long_key_makes_only_its_own_ranges_long(tmp_path, limit):
    store = Store(tmp_path, map_bytes=1 << 26)
    store.enable_long_keys()
    for key in (b"a", LONG, b"z"):
        store.put(key, b"", 0)
        store.end_write()

    def is_short(start, end):
        request = rpc.RangeRequest(key=start, range_end=end, limit=limit)
        store.derived.blocks.clear()  # Keys that an earlier range has read, too, would be answered from the cache.
        list(read_range_slices(store, request))
        return read_short_range(store, request) is not None

    beside = [(b"a", b"long/"), (b"a", LONG[:PIECE_BYTES]), (b"m", b"\0")]
    around = [(b"a", b"\0"), (LONG, LONG + b"\0"), (LONG[:PIECE_BYTES], b"zz"), (LONG[:520], b"zzz")]
    assert [is_short(*one) for one in beside + around] == [True] * 3 + [False] * 4
    store.close()
