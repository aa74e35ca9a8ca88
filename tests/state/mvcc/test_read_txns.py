"""A txn that only reads has the same response in slices as in one step.

A slice is one bounded step of long work. A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import Compacted, FutureRevision, RequestError, ResourceExhausted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.txns import Txn
from raftkv.state.mvcc import commands, work_limit
from raftkv.state.mvcc.read_txns import read_txn_slices
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete, apply_txn

ALL = {"key": b"\0", "range_end": b"\0"}
EQUAL, GREATER = rpc.Compare.EQUAL, rpc.Compare.GREATER


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path, map_bytes=1 << 27)
    for number in range(20):
        put(store, b"k%02d" % number, b"%d" % (100 - number))
    yield store
    store.close()


def put(store: Store, key: bytes, value: bytes) -> None:
    commands.put(store, rpc.PutRequest(key=key, value=value), wanted=False)


def reads(*ranges: rpc.RangeRequest) -> list[rpc.RequestOp]:
    return [rpc.RequestOp(request_range=one) for one in ranges]


def change_everything(store: Store) -> None:
    for number in range(25):
        put(store, b"k%02d" % number, b"later")
    apply_delete(store, rpc.DeleteRangeRequest(key=b"k05", range_end=b"k08"), wanted=False)
    commands.compact(store, rpc.CompactionRequest(revision=store.revision), wanted=False)
    while store.compactor.compact_some(records=3):
        pass
    store.commit()


@pytest.mark.long
@pytest.mark.parametrize(
    "compare",
    [
        rpc.Compare(**ALL, target=rpc.Compare.CREATE, result=GREATER),
        rpc.Compare(**ALL, target=rpc.Compare.VALUE, result=GREATER, value=b"10"),
        rpc.Compare(key=b"missing", target=rpc.Compare.VERSION, result=EQUAL),
        rpc.Compare(key=b"missing", target=rpc.Compare.VALUE, result=EQUAL),
    ],
    ids=["numbers", "values", "no key", "no value"],
)
def test_all_slices_of_a_txn_see_the_same_revision(store: Store, compare: rpc.Compare) -> None:
    ranges = [
        rpc.RangeRequest(key=b"k03"),
        rpc.RangeRequest(key=b"missing"),
        rpc.RangeRequest(**ALL),
        rpc.RangeRequest(**ALL, limit=3, sort_order=rpc.RangeRequest.DESCEND, sort_target=rpc.RangeRequest.VALUE),
        rpc.RangeRequest(**ALL, count_only=True),
        rpc.RangeRequest(key=b"k03", keys_only=True),
    ]
    if not compare.range_end:  # Otherwise, these revisions are compacted during the comparison.
        ranges += [rpc.RangeRequest(**ALL, revision=7), rpc.RangeRequest(key=b"k03", revision=3)]
    request = rpc.TxnRequest(compare=[compare], success=reads(*ranges), failure=reads(*reversed(ranges)))
    expected = apply_txn(store, request, wanted=True)

    pieces = []
    for piece in read_txn_slices(store, Txn(request), slice_keys=3):
        pieces.append(piece)
        change_everything(store)

    assert rpc.TxnResponse.FromString(b"".join(pieces)) == expected


def test_large_values_are_read_one_after_the_other(store: Store) -> None:
    for number in range(10):
        put(store, b"large/%d" % number, bytes(1_400_000))
    request = rpc.TxnRequest(success=reads(*(rpc.RangeRequest(key=b"large/%d" % number) for number in range(10))))

    sizes = [len(piece) for piece in read_txn_slices(store, Txn(request))]

    assert sum(sizes) > 14_000_000
    assert max(sizes) < 1_500_000


@pytest.mark.parametrize(
    ("revision", "error"),
    [(3, Compacted), (10_000, FutureRevision), (-2, Compacted)],
    ids=["old", "future", "negative"],
)
def test_a_txn_with_a_revision_that_cannot_be_read_is_refused(
    store: Store, revision: int, error: type[RequestError]
) -> None:
    change_everything(store)

    with pytest.raises(error):
        list(read_txn_slices(store, Txn(rpc.TxnRequest(success=reads(rpc.RangeRequest(key=b"a", revision=revision))))))


def test_a_response_that_is_too_large_is_refused(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work_limit, "BYTES_MAX", 100)

    with pytest.raises(ResourceExhausted):
        list(read_txn_slices(store, Txn(rpc.TxnRequest(success=reads(rpc.RangeRequest(**ALL))))))
