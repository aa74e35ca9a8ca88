"""Keys in the order in which they were created: remembered by the first search, and kept up to date by writes.

The queue of a lock needs this order. Its *members* are the keys of the holder and the waiters. A response is *wanted*
if a client of this member waits for it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.key_queue_requests import oldest
from raftkv.state.mvcc import commands, creation_order
from raftkv.state.mvcc.creation_order import CreationOrders
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete
from tests.state.mvcc.test_key_blocks import looked_at

QUEUE = (b"q/", b"q0")


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path, map_bytes=1 << 26)
    yield store
    store.close()


def enter(store: Store, number: int) -> int:
    """The revision at which the member's key was created."""
    answer = commands.put(store, rpc.PutRequest(key=b"q/%06d" % number), wanted=True)
    assert answer is not None
    return answer.header.revision


def last_before(revision: int) -> rpc.RangeRequest:
    request = rpc.RangeRequest(key=QUEUE[0], range_end=QUEUE[1], limit=1, keys_only=True)
    request.sort_target, request.sort_order = rpc.RangeRequest.CREATE, rpc.RangeRequest.DESCEND
    request.max_create_revision = revision - 1
    return request


def test_a_member_finds_the_one_before_it_without_looking_at_the_queue(store: Store) -> None:
    """Otherwise the costs of n members grow with n²."""
    for number in range(2000):
        enter(store, number)
    read_range(store, last_before(store.revision))

    for number in range(2000, 2010):
        revision = enter(store, number)
        assert looked_at(store, last_before(revision)) == 0
        (found,) = rpc.RangeResponse.FromString(read_range(store, last_before(revision))).kvs
        assert found.key == b"q/%06d" % (number - 1)


def test_a_search_that_is_given_up_does_not_keep_the_next_one_from_remembering(store: Store) -> None:
    for number in range(creation_order.RANGE_KEYS_MIN):
        enter(store, number)
    given_up = read_range_slices(store, last_before(store.revision), slice_keys=10)
    next(given_up)
    del given_up

    read_range(store, last_before(store.revision))

    assert looked_at(store, last_before(store.revision)) == 0


def test_abandoned_searches_of_many_ranges_leave_nothing_behind() -> None:
    """Every write looks at each range to which a search still adds keys."""
    orders = CreationOrders()

    for number in range(100):
        assert orders.begin((b"%d/" % number, b"%d0" % number)) is not None

    assert len(orders) == 1


def test_writes_during_the_first_search_are_remembered(store: Store) -> None:
    count = 2 * creation_order.RANGE_KEYS_MIN
    for number in range(count):
        enter(store, number)
    search = read_range_slices(store, last_before(store.revision), slice_keys=10)
    next(search)
    apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % (count - 1)), wanted=False)
    apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % 0), wanted=False)
    last = enter(store, count)
    assert list(search)

    assert looked_at(store, last_before(last)) == 0
    answer = rpc.RangeResponse.FromString(read_range(store, last_before(last)))
    assert ([found.key for found in answer.kvs], answer.count) == ([b"q/%06d" % (count - 2)], count - 1)


@pytest.mark.parametrize("deleted", [2, creation_order.DELETIONS_MAX + 1])
def test_a_search_after_the_deletion_of_a_range_finds_the_last_key_that_is_left(store: Store, deleted: int) -> None:
    """Otherwise the node stops at the next request for a lock whose queue was cleared."""
    count = 3 * creation_order.DELETIONS_MAX
    for number in range(count):
        enter(store, number)
    read_range(store, last_before(store.revision))

    apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % (count - deleted), range_end=QUEUE[1]), wanted=False)

    answer = rpc.RangeResponse.FromString(read_range(store, last_before(store.revision)))
    assert ([found.key for found in answer.kvs], answer.count) == ([b"q/%06d" % (count - deleted - 1)], count - deleted)


def test_a_search_during_which_a_range_is_deleted_is_not_remembered(store: Store) -> None:
    count = 3 * creation_order.DELETIONS_MAX
    for number in range(count):
        enter(store, number)
    search = read_range_slices(store, last_before(store.revision), slice_keys=10)
    next(search)

    apply_delete(store, rpc.DeleteRangeRequest(key=QUEUE[0], range_end=QUEUE[1]), wanted=False)
    last = enter(store, count)
    assert list(search)

    answer = rpc.RangeResponse.FromString(read_range(store, last_before(last + 1)))
    assert [found.key for found in answer.kvs] == [b"q/%06d" % count]


def test_long_ranges_make_room_for_those_read_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation_order, "RANGE_KEYS_MIN", 1)
    monkeypatch.setattr(creation_order, "KEYS_MAX", 3)
    orders = CreationOrders()
    for name in (b"a", b"b"):
        order = orders.begin((name, name + b"z"))
        assert order is not None
        order.add([(1, name + b"1")])
        orders.end((name, name + b"z"), order)
    orders.find((b"a", b"az"))

    orders.change(b"a2", 2)
    orders.change(b"a3", 3)

    assert orders.find((b"b", b"bz")) is None
    assert orders.find((b"a", b"az")) is not None


@pytest.mark.parametrize("slots", [1, 2, 3, 4])
def test_earlier_holders_do_not_slow_the_search_for_the_owners(store: Store, slots: int) -> None:
    for number in reversed(range(creation_order.RANGE_KEYS_MIN + 3)):
        enter(store, number)
    apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % 3, range_end=QUEUE[1]), wanted=False)
    request = oldest(QUEUE[0], slots)

    uncached = read_range(store, request)

    assert (looked_at(store, request), read_range(store, request)) == (0, uncached)
    for _ in range(creation_order.UNREAD_CHANGES_MAX):
        store.derived.creation_orders.change(b"elsewhere", 1)
    assert not store.derived.creation_orders


def test_searches_that_began_together_share_one_scan_and_keep_their_revisions(store: Store) -> None:
    for number in range(1000):
        enter(store, number)
    apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % 3, range_end=QUEUE[1]), wanted=False)
    rng, request, searches = random.Random(0), oldest(QUEUE[0], 50), []
    for _ in range(40):
        search = read_range_slices(store, request, slice_keys=10)
        searches.append(
            (b"".join(read_range_slices(store, request, may_cache=False, with_deleted=True)), next(search), search)
        )
        enter(store, rng.randrange(0, 1000, 100))
        apply_delete(store, rpc.DeleteRangeRequest(key=b"q/%06d" % rng.randrange(0, 1000, 100)), wanted=False)
    rng.shuffle(searches)

    step_counts = []
    for expected, first, search in searches:
        rest = list(search)
        step_counts.append(len(rest))
        assert b"".join([first, *rest]) == expected

    assert max(step_counts[1:]) < 10 < step_counts[0]
    assert read_range(store, request) == b"".join(read_range_slices(store, request, may_cache=False, with_deleted=True))
