"""Large deletions are written in slices, and nobody can see the difference.

A slice is one bounded step of long work. A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.lease import commands as lease_commands
from raftkv.state.mvcc import commands, store
from raftkv.state.mvcc.hashing import hash_now
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.leases import Lease
from raftkv.state.mvcc.reading import read_range
from raftkv.state.mvcc.store import Change, Store
from tests.state.mvcc.support import apply_delete, apply_txn

ALL = rpc.RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
def one(tmp_path: Path) -> Iterator[Store]:
    one = Store(tmp_path, map_bytes=1 << 26)
    one.enable_long_keys()
    yield one
    one.close()


def put(to: Store, *numbers: int, together: bool = False, lease: int = 0) -> None:
    """Put keys, each in a revision of its own or all `together` in a txn."""
    puts = [rpc.PutRequest(key=key_of(number), value=b"v", lease=lease) for number in numbers]
    if together:
        operations = [rpc.RequestOp(request_put=one) for one in puts]
        apply_txn(to, rpc.TxnRequest(success=operations), wanted=False)
        return
    for one in puts:
        commands.put(to, one, wanted=False)


def key_of(number: int) -> bytes:
    """Every seventh key is too long for LMDB."""
    return b"k/%05d" % number + b"/" * (600 if number % 7 == 6 else 0)


def delete(to: Store, first: int, end: int) -> int:
    request = rpc.DeleteRangeRequest(key=b"k/%05d" % first, range_end=b"k/%05d" % end)
    answer = apply_delete(to, request, wanted=True)
    assert answer is not None
    return answer.deleted


def history(of: Store) -> list[Change]:
    reader, found = ChangeReader(1), []
    while reader.revision <= of.revision:
        found += reader.read(of, records=7, size=1 << 20, previous=True).changes
        of.write_deferred(5)
    return found


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_a_deletion_in_slices_has_the_same_result_as_one_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Members write the slices at different times."""
    chance = random.Random(seed)
    kinds = ["put"] * 6 + ["delete"] * 3 + ["revoke"]
    steps = [(chance.choice(kinds), chance.randrange(30), chance.randrange(1, 20)) for _ in range(60)]
    results = []
    for number, keys_min in enumerate((1, 10**9)):
        monkeypatch.setattr(store, "DEFERRED_KEYS_MIN", keys_min)
        (tmp_path / str(number)).mkdir()
        member = Store(tmp_path / str(number), map_bytes=1 << 24)
        member.enable_long_keys()
        answers: list[object] = []
        for kind, first, count in steps:
            lease = first % 3
            if lease and not member.leases.exists(lease):
                lease_commands.grant(member, rpc.LeaseGrantRequest(ID=lease, TTL=60))
            if kind == "delete":
                answers.append(delete(member, first, first + count))
            elif kind == "revoke" and lease:
                lease_commands.revoke(member, rpc.LeaseRevokeRequest(ID=lease))
            else:
                put(member, *range(first, first + count, 3), together=count % 2 == 0, lease=lease)
            answers += [read_range(member, ALL), member.leases.keys(1), member.leases.next_short_key(2, b"k/00010")]
            if number == 0:
                member.write_deferred(chance.randrange(1, 4))
        changes = history(member)
        results.append((answers, hash_now(member, 0), changes))
        member.commit()
        member.close()
        Store(tmp_path / str(number), map_bytes=1 << 24).close()  # This checks the state on disk.

    assert results[0] == results[1]


def test_a_large_deletion_leaves_most_of_its_work_for_later(one: Store) -> None:
    count = 2 * store.DEFERRED_KEYS_MIN
    put(one, *range(count))
    written = one.records_written

    assert delete(one, 0, count) == count

    assert one.records_written == written
    assert rpc.RangeResponse.FromString(read_range(one, ALL)).count == 0
    assert one.write_deferred(100) == 100
    one.commit()
    assert one.records_written == written + count


def test_a_deleted_key_has_left_its_lease_before_its_deletion_is_written(
    one: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "DEFERRED_KEYS_MIN", 1)
    one.leases.put(Lease(7, 60, 60_000))
    for number in range(3):
        commands.put(one, rpc.PutRequest(key=b"k/%05d" % number, lease=7), wanted=False)

    delete(one, 0, 2)
    commands.put(one, rpc.PutRequest(key=b"k/00001", lease=7), wanted=False)

    assert one.leases.keys(7) == [b"k/00001", b"k/00002"]
