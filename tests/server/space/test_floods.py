"""Writes wait only while an almost full database grows fast.

Evictable keys are those that a full store may delete. A member's profile has its limits and flags, which it sends to
its peers.
"""

import asyncio
from contextlib import nullcontext
from functools import partial
from itertools import product
from types import SimpleNamespace

import pytest

from raftkv.config import ServerConfig
from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.calls import validation
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.profiles import profile_of
from raftkv.server.space.keeper import SpaceKeeper
from raftkv.state.auth import ANONYMOUS
from tests.server.gates import anonymous_context
from tests.server.profiles import profiles_of


async def measured(sizes, profiles):
    """Return the keeper and the capacity of a new member that has measured these percentages of its limit."""
    left = list(sizes)
    node = SimpleNamespace(
        stopped=SimpleNamespace(done=lambda: not left),
        read_local=lambda *_, **__: asyncio.sleep(0, (left.pop(0), 0, True)),
    )
    machine = SimpleNamespace(revision=1, compact_revision=0, bytes_in_use=0)
    capacity = SimpleNamespace(
        update=lambda **_: None, usable_bytes=lambda *_: 100, allowed_bytes=lambda *_: 100, share=0, quota_bytes=100
    )
    alarm = SimpleNamespace(leads=False, is_raised=False, warn=lambda: None, change=lambda _: asyncio.sleep(0))
    keeper = SpaceKeeper(node, machine, capacity, profiles, alarm)
    await keeper.keep_measuring()
    return keeper, capacity


async def waits_after(sizes, profiles):
    keeper, _ = await measured(sizes, profiles)
    write = asyncio.create_task(keeper.reserve_small(1, 1, timeout_s=5))
    await asyncio.sleep(0)
    return write.cancel()


@pytest.mark.long
@pytest.mark.parametrize(
    ("sizes", "is_slow", "waits"),
    [([90], False, False), ([81, 90], True, False), ([81, 90], False, True)],
    ids=["restart", "slow growth", "flood"],
)
def test_only_a_flood_delays_small_evictable_writes(tmp_path, monkeypatch, sizes, is_slow, waits):
    if is_slow:
        monkeypatch.setattr("raftkv.server.space.keeper.FLOOD_S", 0)
    profiles = profiles_of(profile_of(ServerConfig(data_dir=tmp_path)))

    assert asyncio.run(waits_after(sizes, profiles)) is waits


@pytest.mark.long
@pytest.mark.parametrize(
    ("sizes", "is_limited", "expects_room"),
    [([110, 110], True, True), ([110], False, False)],
    ids=["burst", "all history is kept"],
)
def test_writes_wait_for_room_only_if_history_may_be_removed(tmp_path, sizes, is_limited, expects_room):
    config = ServerConfig(data_dir=tmp_path, keeps_history=not is_limited, auto_compaction_s=60)

    _, capacity = asyncio.run(measured(sizes, profiles_of(profile_of(config))))

    assert capacity.expects_room is expects_room


PUTS = [{"request_put": {"key": b"a"}}]


@pytest.mark.parametrize(
    ("operation", "message", "has_reserve", "is_refused"),
    [
        ("put", rpc_pb2.PutRequest(key=b"a"), True, True),
        ("lease_grant", rpc_pb2.LeaseGrantRequest(), True, True),
        ("txn", rpc_pb2.TxnRequest(success=PUTS), True, True),
        ("txn", rpc_pb2.TxnRequest(success=PUTS, usesReserve=True), True, False),
        ("txn", rpc_pb2.TxnRequest(success=[{"request_delete_range": {"key": b"a"}}]), False, False),
        ("delete_range", rpc_pb2.DeleteRangeRequest(key=b"a"), False, False),
        ("claim", store_pb2.ClaimRequest(prefix=b"q/", lease=1), True, False),
        ("claim", store_pb2.ClaimRequest(prefix=b"q/", lease=1), False, True),
    ],
)
async def test_if_room_comes_too_late_only_what_a_full_store_accepts_passes(
    operation, message, has_reserve, is_refused
):
    keeper, capacity = await measured([], None)
    capacity.is_making_room = lambda: True
    limits = WriteChecks(
        request_bytes_max=100,
        txn_ops_max=10,
        space=keeper,
        is_making_room=lambda: True,
        has_reserve=lambda: has_reserve,
    )

    with pytest.raises(ResourceExhausted) if is_refused else nullcontext():
        await limits.check_space(
            None, validation.check_built(store_pb2.Command(**{operation: message}), ANONYMOUS), anonymous_context(0.01)
        )


@pytest.mark.parametrize("is_batch", [False, True], ids=["unary", "batch"])
async def test_commits_between_any_two_looks_at_the_size_refuse_no_write(monkeypatch, is_batch):
    monkeypatch.setattr("raftkv.server.space.keeper.ROOM_POLL_INTERVAL_S", 0)
    keeper, capacity = await measured([], None)
    put = validation.check(rpc_pb2.PutRequest(key=b"a"), validation.NO_LIMITS)

    for looks in product([False, True], repeat=7):
        capacity.is_making_room = partial(next, iter(looks), False)
        limits = WriteChecks(request_bytes_max=99, txn_ops_max=9, space=keeper, is_making_room=capacity.is_making_room)

        if is_batch:
            assert await limits.check_space_later(None, [put, put], anonymous_context(60)) == [None, None], looks
        else:
            await limits.check_space(None, put, anonymous_context(60))


def test_a_write_is_not_refused_for_an_alarm_that_ends_during_its_check():
    looks = iter([(SimpleNamespace(kind=rpc_pb2.NOSPACE, by_itself=True),)])
    limits = WriteChecks(request_bytes_max=99, txn_ops_max=9, alarms=partial(next, looks, ()))
    put = validation.check(rpc_pb2.PutRequest(key=b"a"), validation.NO_LIMITS)

    assert [limits.try_check_space(put), limits.try_check_space(put)] == [False, True]
