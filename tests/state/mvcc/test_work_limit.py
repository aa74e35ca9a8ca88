"""Limits on the keys that a command reads and on its response: equal on every node, and never a reason to lose a
write.

A response is *wanted* on the member whose client waits for it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import TOO_MANY_REQUESTS, InvalidArgument, Outcome, RequestError, ResourceExhausted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.machine.rules import WorkLimitBefore4, WorkLimitBefore11, rules_of
from raftkv.state.mvcc import commands, work_limit
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import EntryLimits, WorkLimit
from tests.state.mvcc.support import apply_delete, apply_txn

KEYS = 3_000


@pytest.fixture(params=[True, False], ids=["answered", "not answered"])
def wanted(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """3,000 keys of 100 bytes."""
    store = Store(tmp_path, map_bytes=1 << 24)
    for number in range(KEYS):
        store.put(b"k%06d" % number, b"x" * 100, 0)
    store.end_write()
    yield store
    store.close()


def put_op(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key))


def all_op(**options: bool) -> rpc.RequestOp:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k", range_end=b"l", **options))


def test_compares_that_read_too_many_keys_are_refused_on_every_node(
    store: Store, wanted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request of 52 KB could otherwise keep every node busy for 10 seconds, again after each restart."""
    monkeypatch.setattr(work_limit, "KEYS_MAX", 7_000)
    compare = rpc.Compare(key=b"k", range_end=b"l", target=rpc.Compare.VERSION, version=1)
    revision = store.revision

    apply_txn(store, rpc.TxnRequest(compare=[compare], success=[put_op(b"a")]), wanted=wanted)
    with pytest.raises(InvalidArgument, match="look at more than"):
        apply_txn(store, rpc.TxnRequest(compare=[compare] * 3, success=[put_op(b"a")]), wanted=wanted)
    inner = rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[compare]))
    with pytest.raises(InvalidArgument, match="look at more than"):
        apply_txn(store, rpc.TxnRequest(success=[put_op(b"a"), *[inner] * 3]), wanted=wanted)

    assert store.revision == revision + 1


def test_a_compare_stops_at_the_first_key_that_fails(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work_limit, "KEYS_MAX", 1_000)
    compare = rpc.Compare(key=b"k", range_end=b"l", target=rpc.Compare.VERSION, version=2)

    answer = apply_txn(store, rpc.TxnRequest(compare=[compare]), wanted=True)

    assert answer is not None
    assert not answer.succeeded


@pytest.mark.parametrize(
    "operations",
    [
        [all_op(), all_op()],
        [rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)), all_op()],
        [rpc.RequestOp(request_txn=rpc.TxnRequest(success=[all_op(), all_op()]))],
    ],
)
def test_a_txn_is_applied_even_if_its_response_is_too_large(
    store: Store, operations: list[rpc.RequestOp], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_limit, "BYTES_MAX", 300_000)
    request = rpc.TxnRequest(success=[put_op(b"before"), *operations, put_op(b"behind")])
    revision = store.revision

    with pytest.raises(ResourceExhausted) as raised:
        apply_txn(store, request, wanted=True)

    assert raised.value.outcome is Outcome.UNKNOWN
    assert store.revision == revision + 1
    assert store.latest(b"before") is not None
    assert store.latest(b"behind") is not None


def test_keys_that_are_only_counted_count_towards_the_work_limit(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work_limit, "KEYS_MAX", 10_000)
    counts = [all_op(count_only=True)] * 4

    with pytest.raises(ResourceExhausted):
        apply_txn(store, rpc.TxnRequest(success=counts), wanted=True)
    assert apply_txn(store, rpc.TxnRequest(success=counts[:2]), wanted=True) is not None


def test_a_deletion_is_applied_even_if_its_response_is_too_large(
    store: Store, wanted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_limit, "BYTES_MAX", 10_000)
    request = rpc.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)

    if wanted:
        with pytest.raises(ResourceExhausted):
            apply_delete(store, request, wanted=True)
    else:
        assert apply_delete(store, request, wanted=False) is None

    assert store.latest(b"k%06d" % 0) is None
    assert store.latest(b"k%06d" % (KEYS - 1)) is None


def spend(allowance: WorkLimit) -> WorkLimit:
    allowance.has_room(1 << 62)
    return allowance


@pytest.mark.long
@pytest.mark.parametrize("slice_keys", [1, 5, 1000])
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("rules", [WorkLimit, WorkLimitBefore11])
def test_the_work_limit_does_not_depend_on_the_progress_of_compaction(
    tmp_path: Path, rules: type[WorkLimit], seed: int, slice_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise one member could refuse a txn that another one applies."""
    monkeypatch.setattr(work_limit, "WORK_SLICE_KEYS", slice_keys)
    members = [Store(tmp_path / name, map_bytes=1 << 20) for name in ("removed", "half", "nothing")]
    counts = []
    for removed, store in zip((10_000, 7, 0), members, strict=True):
        rng = random.Random(seed)
        store.enable_long_keys()
        names = [b"%02d" % number + b"." * rng.choice([0, 0, 600]) for number in range(40)]
        for _ in range(80):
            key = rng.choice(names)
            if rng.random() < 0.5:
                commands.put(store, rpc.PutRequest(key=key, value=b"%d" % rng.randrange(4)), wanted=False)
            else:
                apply_delete(store, rpc.DeleteRangeRequest(key=key), wanted=False)
        store.compact_to(rng.randrange(1, store.revision + 1))
        if removed:
            store.compactor.compact_some(records=removed)
        work = rules()
        for target in [rpc.Compare.VALUE, rpc.Compare.VERSION] * 5:
            start, end = sorted(b"%02d" % rng.randrange(41) for _ in range(2))
            compare = rpc.Compare(
                key=start, range_end=end or b"\0", target=target, result=rpc.Compare.NOT_EQUAL, value=b"1"
            )
            apply_txn(store, rpc.TxnRequest(compare=[compare]), wanted=False, work=work)
        apply_delete(store, rpc.DeleteRangeRequest(key=b"1", range_end=b"3"), wanted=False, work=work)
        counts.append((work.left, store.revision))
        store.close()

    assert len(set(counts)) == 1, counts


def test_compared_values_count_towards_the_work_limit(store: Store) -> None:
    compare = rpc.Compare(key=b"k", range_end=b"l", target=rpc.Compare.VALUE, value=b"x" * 100)
    request = rpc.TxnRequest(compare=[compare], success=[put_op(b"a")])

    with pytest.raises(InvalidArgument, match="look at more than"):
        apply_txn(store, request, wanted=True, work=WorkLimit(100 * KEYS))
    answer = apply_txn(store, request, wanted=True, work=WorkLimit(200 * KEYS))

    assert answer is not None
    assert answer.succeeded


def test_requests_after_too_much_work_are_refused_and_can_be_repeated(store: Store) -> None:
    many = rpc.DeleteRangeRequest(key=b"k", range_end=b"l")
    compare = rpc.Compare(key=b"k", target=rpc.Compare.VERSION)
    work = WorkLimit(keys_max=KEYS - 1)

    assert apply_delete(store, many, wanted=True, work=work) == rpc.DeleteRangeResponse(
        header=rpc.ResponseHeader(revision=3), deleted=KEYS
    )
    for ask in (
        lambda: apply_delete(store, many, wanted=True, work=work),
        lambda: apply_txn(store, rpc.TxnRequest(compare=[compare]), wanted=True, work=work),
        lambda: apply_txn(
            store,
            rpc.TxnRequest(success=[put_op(b"a"), rpc.RequestOp(request_delete_range=many)]),
            wanted=True,
            work=work,
        ),
    ):
        with pytest.raises(ResourceExhausted, match=TOO_MANY_REQUESTS) as raised:
            ask()
        assert raised.value.outcome is Outcome.NOT_APPLIED
    one = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k"))
    apply_txn(store, rpc.TxnRequest(success=[put_op(b"a"), one]), wanted=True, work=work)

    assert store.revision == 4


def test_the_work_limit_follows_the_cluster_version(store: Store) -> None:
    many = rpc.DeleteRangeRequest(key=b"k", range_end=b"l")
    older = spend(EntryLimits.of(rules_of(3).work_limit).work)

    assert apply_delete(store, many, wanted=True, work=older) is not None
    with pytest.raises(ResourceExhausted):
        apply_delete(store, many, wanted=True, work=spend(EntryLimits.of(rules_of(4).work_limit).work))


def test_a_long_key_at_the_end_of_a_slice_counts_towards_the_work_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Slices do not end at the same key on all members."""
    monkeypatch.setattr(work_limit, "WORK_SLICE_KEYS", 5)
    counts = []
    for is_removed in (True, False):
        store = Store(tmp_path / str(is_removed), map_bytes=1 << 20)
        store.enable_long_keys()
        keys = [b"%02d" % number + b"." * 600 for number in range(10)]
        for key in keys:
            commands.put(store, rpc.PutRequest(key=key), wanted=False)
        apply_delete(store, rpc.DeleteRangeRequest(key=keys[0]), wanted=False)
        store.compact_to(store.revision)
        apply_delete(store, rpc.DeleteRangeRequest(key=keys[4]), wanted=False)
        if is_removed:
            store.compactor.compact_some(records=100)
        work = WorkLimit()
        work.select(store, b"0", b"1")
        counts.append(work.left)
        store.close()

    assert counts[0] == counts[1]


def test_the_deletions_of_a_txn_share_one_work_limit(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work_limit, "KEYS_MAX", KEYS + 10)
    one = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))

    with pytest.raises(InvalidArgument, match="deletions of the txn"):
        apply_txn(store, rpc.TxnRequest(success=[put_op(b"a"), one, one]), wanted=True)
    assert store.latest(b"a") is None

    monkeypatch.setattr(work_limit, "KEYS_MAX", KEYS - 10)
    assert apply_txn(store, rpc.TxnRequest(success=[one]), wanted=True) is not None


def test_a_txn_refused_because_of_earlier_work_can_be_repeated(store: Store) -> None:
    compare = rpc.Compare(key=b"k", range_end=b"l", target=rpc.Compare.VERSION, version=1)
    work = WorkLimit(keys_max=KEYS + 10)
    assert list(work.select(store, b"k", b"k000100"))

    with pytest.raises(ResourceExhausted, match=TOO_MANY_REQUESTS) as raised:
        apply_txn(store, rpc.TxnRequest(compare=[compare], success=[put_op(b"a")]), wanted=True, work=work)

    assert raised.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.long
@pytest.mark.parametrize("allowance", [WorkLimit, WorkLimitBefore11, WorkLimitBefore4])
def test_the_short_way_for_a_comparison_and_a_put_changes_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allowance: type[WorkLimit]
) -> None:
    """Stored entries must keep their results, so even the work that is left must be equal."""

    def results(name: str) -> list[object]:
        (tmp_path / name).mkdir()
        store, rng = Store(tmp_path / name, map_bytes=1 << 22), random.Random(1)
        found: list[object] = []
        for number in range(600):
            if number % 20 == 0:
                work = allowance(keys_max=10)
                apply_delete(store, rpc.DeleteRangeRequest(key=b"k%d" % rng.randrange(5)), wanted=False)
            compare = rpc.Compare(key=b"k%d" % rng.randrange(6), target=rng.randrange(6), result=rng.randrange(5))
            compare.version = rng.randrange(3)
            put = rpc.PutRequest(key=b"k%d" % rng.randrange(5), value=b"v", lease=int(rng.random() < 0.1))
            request = rpc.TxnRequest(compare=[compare], success=[rpc.RequestOp(request_put=put)], failure=[all_op()])
            try:
                found.append(apply_txn(store, request, wanted=True, work=work).SerializeToString())
            except RequestError as error:
                found.append(repr(error))
            found.append((work.left, store.revision, store.operation_counts.txns))
        store.close()
        return found

    short = results("short")
    monkeypatch.setattr(WorkLimit, "is_near_limit", lambda _: True)

    assert short == results("general")
