"""The calls of the workloads of `raftkv bench`, at a store in memory that can give wrong answers."""

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from raftkv.errors import Unavailable
from raftkv.lab.bench.allowance import Costs
from raftkv.lab.bench.generator import WrongAnswer
from raftkv.lab.bench.keyspace import Keyspace
from raftkv.lab.bench.traffic import Traffic
from raftkv.lab.bench.workloads import Plan, latest, uniform, zipfian
from raftkv.pb import mvcc_pb2, rpc_pb2

PLAN = Plan(workload="a", keys=10, value_bytes=8, callers=64, processes=2, duration_s=1, rate=0, batch=False, seed=1)


class Store:
    def __init__(self, spoil=lambda _: None):
        keyspace = Keyspace(b"p/", PLAN.value_bytes, PLAN.seed)
        keys = map(keyspace.key, range(PLAN.keys))
        self.items = {key: mvcc_pb2.KeyValue(key=key, value=keyspace.value(key), mod_revision=1) for key in keys}
        self._sender = self
        self.operations = []
        self.spoil = spoil

    async def send(self, operation, _timeout):
        self.operations.append(operation)
        response = getattr(self, operation.kind.name)(operation.request)
        self.spoil(response)
        return operation.convert(response)

    def put(self, data):
        request, revision = rpc_pb2.PutRequest.FromString(data), len(self.operations) + 1
        self.items[request.key] = mvcc_pb2.KeyValue(key=request.key, value=request.value, mod_revision=revision)
        return rpc_pb2.PutResponse(header={"revision": revision})

    def range(self, data):
        request = rpc_pb2.RangeRequest.FromString(data)
        keys = sorted(key for key in self.items if key == request.key or request.key < key < request.range_end)
        return rpc_pb2.RangeResponse(kvs=[self.items[key] for key in keys[: request.limit or 1]], count=len(keys))


async def make_calls(store, count=100, process=0, **settings):
    traffic = Traffic(replace(PLAN, **settings), b"p/", process, Costs(0, 0), 0)
    kinds = Counter()
    for _ in range(count):
        kind, answer = traffic.next_call(store)
        kinds[kind] += 1
        with suppress(Unavailable):
            await answer
    return kinds


@pytest.mark.parametrize(
    ("workload", "per_mille"),
    [
        ("get", {"get": 1000}),
        ("put", {"put": 1000}),
        ("a", {"get": 500, "put": 500}),
        ("b", {"get": 950, "put": 50}),
        ("c", {"get": 1000}),
        ("d", {"get": 950, "insert": 50}),
        ("e", {"scan": 950, "insert": 50}),
        ("f", {"get": 500, "get+put": 500}),
    ],
)
async def test_a_workload_has_its_shares(workload, per_mille):
    assert await make_calls(Store(), 1000, workload=workload) == pytest.approx(per_mille, rel=0.07, abs=15)


def shares_of(distribution):
    random = Random(1)
    counts = Counter(distribution(random, 1000) for _ in range(30_000))
    assert set(counts) <= set(range(1000))
    return [counts[key] / counts.total() for key in range(1000)]


def test_the_latest_keys_follow_zipfs_law():
    weights = [rank**-0.99 for rank in range(1, 1001)]
    shares = shares_of(latest)

    for count in (1, 2, 10, 100):
        assert sum(shares[-count:]) == pytest.approx(sum(weights[:count]) / sum(weights), abs=0.01)


def test_zipfian_keys_are_as_popular_as_in_ycsb_and_uniform_ones_are_not():
    """YCSB draws from 10^10 ranks, whose weights add up to 26.469."""
    assert sorted(shares_of(zipfian))[-3:] == pytest.approx([rank**-0.99 / 26.469 for rank in (3, 2, 1)], abs=0.003)
    assert 0 < min(shares_of(uniform)) < max(shares_of(uniform)) < 0.002


async def test_the_seed_and_the_process_determine_the_calls():
    async def keys(**settings):
        store = Store()
        await make_calls(store, workload="put", **settings)
        return [rpc_pb2.PutRequest.FromString(one.request).key for one in store.operations]

    assert await keys(seed=2) != await keys() == await keys() != await keys(process=1)


@pytest.mark.parametrize("batch", [False, True])
async def test_calls_are_sent_alone_unless_batches_are_wanted(batch):
    store = Store()

    await make_calls(store, batch=batch)

    assert {operation.alone for operation in store.operations} == {not batch}


async def test_processes_insert_different_keys():
    store = Store()

    inserts = [(await make_calls(store, process=process, workload="d"))["insert"] for process in (0, 1)]

    assert len(store.items) == PLAN.keys + sum(inserts)


async def test_a_failed_insert_is_not_read_until_it_has_been_repeated():
    class Failing(Store):
        def put(self, data):
            if len(self.operations) < 200:
                raise Unavailable("no leader")
            return super().put(data)

    store = Failing()

    await make_calls(store, 400, workload="d")

    first_insert = list(store.items)[PLAN.keys]
    assert any(first_insert in one.request for one in store.operations if one.kind.reads)


@pytest.mark.parametrize(
    ("workload", "spoil", "text"),
    [
        ("get", lambda items: items.pop(), "missing"),
        ("get", lambda items: items[0].ClearField("value"), "wrong value"),
        ("a", lambda items: items[0].ClearField("mod_revision"), "stale"),
        ("e", lambda items: items.pop(), "wrong keys"),
        ("e", lambda items: items.reverse(), "wrong keys"),
        ("e", lambda items: items[-1].ClearField("value"), "wrong value"),
    ],
)
async def test_a_wrong_read_is_noticed(workload, spoil, text):
    store = Store(lambda response: isinstance(response, rpc_pb2.RangeResponse) and spoil(response.kvs))

    with pytest.raises(WrongAnswer, match=text):
        await make_calls(store, workload=workload)


async def test_a_put_without_a_new_revision_is_noticed():
    with pytest.raises(WrongAnswer, match="no new revision"):
        await make_calls(Store(lambda response: setattr(response.header, "revision", 7)), workload="put")
