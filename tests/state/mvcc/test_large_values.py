"""The pages of a large value are requested together, whichever command reads it.

*Advice* is a call of madvise(2).
"""

import ctypes
import random
from contextlib import closing, nullcontext

import lmdb
import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import large_values
from raftkv.state.mvcc.history import ChangeReader
from tests.state.machine.support import apply, open_machine, put
from tests.state.machine.test_small_work import Command, committing, increment, raise_version

LARGE = random.Random(0).randbytes(300_000)


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        raise_version(machine)
        apply(machine, put(b"large", LARGE), put(b"small", bytes(5000)))
        machine.commit()
        yield machine


@pytest.fixture
def advised(monkeypatch):
    """The contents of the memory that the kernel was asked to fetch."""
    found = bytearray()
    monkeypatch.setattr(large_values, "_madvise", lambda start, size, _: found.extend(ctypes.string_at(start, size)))
    return found


def previous_value(machine):
    apply(machine, put(b"large"))
    machine.changes(ChangeReader(machine.revision), records=10, size=1 << 20, previous=True)


READS = {
    "get": lambda machine: machine.gets([b"large"]),
    "get with a filter": lambda machine: machine.range(rpc_pb2.RangeRequest(key=b"large", min_mod_revision=1)),
    "short range": lambda machine: machine.gets([rpc_pb2.RangeRequest(key=b"large", range_end=b"t")]),
    "put": lambda machine: apply(machine, put(b"large", prev_kv=True)),
    "deletion": lambda machine: apply(machine, Command(delete_range={"key": b"large", "prev_kv": True})),
    "comparison": lambda machine: apply(machine, Command(txn={"compare": [{"key": b"large", "target": "VALUE"}]})),
    "increment": lambda machine: apply(machine, increment(b"large")),
    "watch": previous_value,
}


@pytest.mark.parametrize("kind", READS)
def test_exactly_the_pages_of_a_large_value_are_fetched(machine, advised, kind):
    READS[kind](machine)

    assert LARGE in advised
    assert len(advised) % len(LARGE) < 8192


@pytest.mark.parametrize("is_in_commit", [False, True])
def test_a_small_value_needs_no_advice_unlike_a_large_one(machine, advised, is_in_commit):
    apply(machine, put(b"other"))

    with committing(machine) if is_in_commit else nullcontext():
        machine.gets([b"small"])
        assert not advised
        machine.gets([b"large"])
        assert LARGE in advised


@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({}, 3),
        ({"limit": 2}, 2),
        ({"keys_only": True, "sort_target": "VALUE"}, 3),
        ({"sort_target": "MOD", "limit": 1}, 0),
        ({"keys_only": True}, 0),
        ({"count_only": True}, 0),
        ({"min_mod_revision": 1 << 30}, 0),
    ],
)
def test_a_range_is_weighed_without_reading_its_values_and_never_too_heavy(machine, advised, options, count):
    for key in (b"w1", b"w2", b"w3"):
        apply(machine, put(key, LARGE))
    revision = machine.revision
    apply(machine, put(b"w4", LARGE))

    sizes = machine.range_sizes(rpc_pb2.RangeRequest(key=b"w", range_end=b"x", **options), revision)

    assert count * len(LARGE) <= max(sizes, default=0) <= count * (len(LARGE) + 30)
    assert not advised


def test_values_are_read_without_advice_if_the_cursor_has_another_layout(tmp_path, advised, monkeypatch):
    monkeypatch.setattr(large_values, "_words_of", lambda _: memoryview(bytes(64)).cast("P"))
    with lmdb.open(str(tmp_path)) as env:
        with env.begin(write=True) as txn:
            txn.put(b"key", LARGE)
        values = large_values.LargeValues(env, b"key")

        with env.begin() as txn:
            assert (values.getter(txn.cursor())(b"key"), advised) == (LARGE, b"")


def test_a_short_range_is_read_during_a_commit_without_advice(machine, advised):
    apply(machine, put(b"other"))

    with committing(machine):
        (answer,) = machine.gets([rpc_pb2.RangeRequest(key=b"o", range_end=b"t")])

    assert [one.key for one in rpc_pb2.RangeResponse.FromString(answer).kvs] == [b"other", b"small"]
    assert not advised
