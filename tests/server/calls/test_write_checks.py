"""Only a write that cannot be accepted yet waits, and its wait counts against its deadline.

A write *waits for room* while the database is almost full. Evictable keys are those that a full store may delete.
"""

import asyncio
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftkv.errors import NO_SPACE, TOO_MANY_REQUESTS, Code, RequestError
from raftkv.node.health.serving import Serving
from raftkv.node.requests.cost_scheduler import ReadSets
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES, SMALL_BYTES_MAX
from raftkv.pb.txns import Deletion
from raftkv.server.calls import long_reads
from raftkv.server.calls.call_groups import RequestGroup
from raftkv.server.calls.counts import CallCounts
from raftkv.server.calls.long_reads import PAGE_BYTES, LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.batches import StoreService
from raftkv.server.services.kv import KvService
from raftkv.state.auth import ANONYMOUS
from tests.server.gates import anonymous_context
from tests.support import eventually

TIMEOUT_S = 60.0
PUT = store_pb2.Command(put={"key": b"put"})
CACHED = store_pb2.Command(put={"key": b"cached", "lease": EVICTABLE_LEASES[0]})
DELETION = store_pb2.Command(delete_range={"key": b"deleted"})
RANGE_DELETION = store_pb2.Command(delete_range={"key": b"a", "range_end": b"b"})


class Store:
    """The services, with a node that records its submissions, and a keeper whose waits end when `has_room` is set."""

    def __init__(self, *, is_making_room=False, is_evicting=False, waits_in_vain=False):
        self.has_room = asyncio.Event()
        self.applies = asyncio.Event()
        self.applies.set()
        self.waits = 0
        self._waits_in_vain = waits_in_vain
        self.keys = []
        self.read_sets = []
        self.deadlines = []
        self.counts = CallCounts()
        self.serving = Serving(timeout_s=1)
        raft = SimpleNamespace(node_id=1, term=1)
        node = self.node = SimpleNamespace(
            serving=self.serving, submit=self._submit, cluster_id=1, raft=raft, branches=()
        )
        space = SimpleNamespace(
            needs_reservations=lambda: is_evicting,
            try_reserve_small=lambda _: False,
            reserve_small=self._wait,
            wait_for_room=self._wait,
        )
        limits = WriteChecks(
            request_bytes_max=SMALL_BYTES_MAX + 1000,
            txn_ops_max=10,
            space=space,
            is_making_room=lambda: is_making_room and not self.has_room.is_set(),
        )
        self.kv = KvService(node, limits, LongReadLimit())
        self.batches = StoreService(node, limits, LongReadLimit(), counts=self.counts)

    async def _wait(self, *_, **__):
        self.waits += 1
        if not self._waits_in_vain:
            await self.has_room.wait()
        return self._waits_in_vain

    async def _submit(self, commands, count, *, timeout_s, read_sets, **_):
        self.read_sets.append(read_sets)
        batch = store_pb2.BatchRequest.FromString(commands).commands
        self.keys += [one.put.key or one.delete_range.key for one in batch]
        self.deadlines.append(time.monotonic() + timeout_s)
        await self.applies.wait()
        return [rpc_pb2.PutResponse() if one.put.key else rpc_pb2.DeleteRangeResponse() for one in batch]

    async def batch(self, *commands, timeout_s=TIMEOUT_S):
        """Return the text of each command's error."""
        raw = store_pb2.BatchRequest(commands=commands).SerializeToString()
        pieces = await self.batches.batch(raw, anonymous_context(timeout_s))
        return [answer.failure.message for answer in store_pb2.BatchResponse.FromString(b"".join(pieces)).answers]

    async def unary(self, command, timeout_s=TIMEOUT_S):
        operation = command.WhichOneof("operation")
        try:
            await getattr(self.kv, operation)(getattr(command, operation), anonymous_context(timeout_s))
        except RequestError as error:
            return [error.message]
        return [""]


@pytest.fixture(params=["unary", "batch"])
def route(request):
    return getattr(Store, request.param)


async def test_the_wait_for_room_counts_against_the_deadline(route):
    store = Store(is_making_room=True)
    put = asyncio.create_task(route(store, PUT))
    await eventually(lambda: store.waits)
    latest = time.monotonic() + TIMEOUT_S
    await asyncio.sleep(0.2)
    store.has_room.set()

    assert await put == [""]
    assert store.deadlines[0] < latest + 0.19


@pytest.mark.parametrize(("lease", "error"), [(0, TOO_MANY_REQUESTS), (EVICTABLE_LEASES[0], NO_SPACE)])
async def test_after_a_wait_in_vain_only_a_cache_is_told_to_drop_its_large_value(route, lease, error):
    large = store_pb2.Command(put={"key": b"large", "value": bytes(SMALL_BYTES_MAX + 1), "lease": lease})

    assert await route(Store(is_making_room=True, waits_in_vain=True), large) == [error]


async def test_an_invalid_put_does_not_wait_for_room(route):
    store = Store(is_making_room=True)

    (error,) = await route(store, store_pb2.Command(put={}))

    assert "key is not provided" in error
    assert store.waits == 0


@pytest.mark.parametrize(
    ("state", "command"), [("is_making_room", PUT), ("is_evicting", CACHED)], ids=["room", "cache"]
)
async def test_a_waiting_write_does_not_delay_the_others_of_its_batch(state, command):
    store = Store(**{state: True})

    batch = asyncio.create_task(store.batch(command, DELETION))
    await eventually(lambda: store.keys == [b"deleted"] and store.waits)
    store.has_room.set()

    assert await batch == ["", ""]


async def test_only_evictable_values_wait_for_an_eviction(route):
    store = Store(is_evicting=True)

    cached = asyncio.create_task(route(store, CACHED))
    await eventually(lambda: store.waits)
    await route(store, PUT)
    store.has_room.set()

    assert await cached == [""]
    assert store.keys == [b"put", b"cached"]


async def test_a_group_takes_no_evictable_value_that_must_wait():
    groups = Store(is_evicting=True).kv.grouped()
    compare = {"key": b"cached", "target": "VERSION"}
    txn = rpc_pb2.TxnRequest(compare=[compare], success=[{"request_put": CACHED.put}])

    assert groups[paths.PUT].prepare(CACHED.put) is None
    assert groups[paths.TXN].prepare(txn) is None
    assert groups[paths.PUT].prepare(PUT.put) is not None


async def test_the_node_gets_the_reach_of_a_range_deletion(route):
    store = Store()

    assert await route(store, RANGE_DELETION) + await route(store, DELETION) == ["", ""]

    assert store.read_sets == [ReadSets({0: Deletion(b"a", b"b", False)}), None]


async def test_a_batch_that_is_refused_whole_counts_each_command():
    store = Store()
    store.serving.is_stopping = True

    with pytest.raises(RequestError):
        await store.batch(PUT, PUT, DELETION)

    assert store.counts.by_path[paths.PUT].handled == {Code.UNAVAILABLE: 2}
    assert store.counts.failed_writes == 3


async def test_the_commands_of_a_client_that_has_left_count_as_cancelled():
    store = Store()
    store.applies.clear()

    with suppress(TimeoutError):
        await asyncio.wait_for(store.batch(PUT, DELETION), 0.01)

    assert store.counts.by_path[paths.PUT].handled == {Code.CANCELLED: 1}
    assert store.counts.failed_writes == 0


async def test_a_malformed_batch_counts_as_a_failed_call():
    store = Store()

    with pytest.raises(RequestError):
        await store.batches.batch(b"\xff", anonymous_context(TIMEOUT_S))

    assert store.counts.by_path[paths.BATCHES].handled == {Code.INTERNAL: 1}


async def test_a_batch_does_not_pause_after_a_large_page(monkeypatch):
    monkeypatch.setattr(long_reads, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": pytest.fail}))
    page = rpc_pb2.RangeResponse(kvs=[{"value": bytes(PAGE_BYTES)}]).SerializeToString()
    machine = SimpleNamespace(
        revision=1,
        operation_counts=SimpleNamespace(first_scanned=0, sorted_bytes=0),
        range_slices=lambda *_: iter([page]),
    )
    store = Store()
    store.node.proposals_pending = 1
    store.node.read = lambda job, **_: asyncio.sleep(0, job(machine))
    store.node.read_local = store.node.read

    assert await store.batch(store_pb2.Command(range={"key": b"a", "range_end": b"b"})) == [""]


async def test_the_node_gets_the_reach_and_the_connection_of_each_deletion_in_a_group():
    store, given = Store(), []
    store.node.submit_then = lambda *_, read_sets, **__: given.append(read_sets)
    handler = store.kv.grouped()[paths.DELETE_RANGE]
    prepared = [handler.prepare(one.delete_range) for one in (DELETION, RANGE_DELETION)]
    calls = [SimpleNamespace(connection_name=name) for name in "ab"]

    handler.execute(RequestGroup(prepared, ANONYMOUS, TIMEOUT_S, calls=calls), lambda _: None)

    assert (given[0].by_position, given[0].connection_of(1)) == ({1: Deletion(b"a", b"b", False)}, "b")
