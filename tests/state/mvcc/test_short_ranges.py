"""Short ranges take one step with any options, and every way to read a range gives the result of a plain model.

A response is *wanted* if a client of this member waits for it.
"""

import random

import pytest

from raftkv.pb import mvcc_pb2
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.machine.rules import WorkLimitBefore4, WorkLimitBefore11
from raftkv.state.mvcc import commands, reading
from raftkv.state.mvcc.reading import read_range_slices, read_short_range
from raftkv.state.mvcc.short_ranges import SHORT_BYTES, SHORT_KEYS
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.support import apply_delete

FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
TARGETS = ("key", "version", "create_revision", "mod_revision", "value")
ALL = rpc.RangeRequest(key=b"k", range_end=b"l")


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path, map_bytes=1 << 26)
    yield store
    store.close()


def key(number):
    return b"k%04d" % number


def fill(store, values):
    for number, value in enumerate(values):
        commands.put(store, rpc.PutRequest(key=key(number), value=value), wanted=False)


class Model:
    """Writes to a store, and keeps a dictionary for each revision."""

    def __init__(self, store, seed):
        self.store, self.random, self.states = store, random.Random(seed), [{}, {}]
        for _ in range(400):
            self.write()

    def write(self):
        state, revision, at = dict(self.states[-1]), len(self.states), self.random.randrange(300)
        if self.random.random() < 0.1:
            end = key(at + self.random.choice([1, 1, 3, 25]))
            apply_delete(self.store, rpc.DeleteRangeRequest(key=key(at), range_end=end), wanted=False)
            state = {name: one for name, one in state.items() if not key(at) <= name < end}
        else:
            put = {"key": key(at), "value": b"%d" % self.random.randrange(12)}
            commands.put(self.store, rpc.PutRequest(**put), wanted=False)
            old = state.get(key(at), mvcc_pb2.KeyValue(create_revision=revision))
            state[key(at)] = mvcc_pb2.KeyValue(
                **put, create_revision=old.create_revision, mod_revision=revision, version=old.version + 1
            )
        if state != self.states[-1]:
            self.states.append(state)

    def request(self, widths):
        draw = self.random.randrange
        options = {name: draw(len(self.states)) for name in ("revision", *FILTERS) if not draw(8)}
        options |= {"keys_only": not draw(4), "count_only": not draw(8), "limit": draw(2) * draw(-1, 12)}
        if draw(2):
            options |= {"sort_order": draw(3), "sort_target": draw(5)}
        at, width = draw(1, 300), self.random.choice(widths)
        return rpc.RangeRequest(key=key(at), range_end=key(at + width) if width else b"", **options)

    def response(self, request):
        end = request.range_end or request.key + b"\0"
        inside = [one for name, one in sorted(self.states[request.revision or -1].items()) if request.key <= name < end]
        found = [
            one
            for one in inside
            if request.min_mod_revision <= one.mod_revision <= (request.max_mod_revision or 1e9)
            and request.min_create_revision <= one.create_revision <= (request.max_create_revision or 1e9)
            and not request.count_only
        ]
        limit = request.limit if request.limit > 0 else len(found)
        if not request.sort_order and not any(getattr(request, name) for name in FILTERS):
            found = found[: limit + 1]
        found.sort(key=lambda one: getattr(one, TARGETS[request.sort_target]), reverse=request.sort_order == 2)
        header = {"revision": len(self.states) - 1}
        response = rpc.RangeResponse(header=header, kvs=found[:limit], count=len(inside), more=len(found) > limit)
        for one in response.kvs if request.keys_only else ():
            one.value = b""
        return response


@pytest.mark.parametrize("seed", range(3))
def test_short_and_long_ranges_with_random_options_equal_the_model(store, seed):
    model = Model(store, seed)
    for _ in range(400):
        request = model.request([-1, 0, 5, 15])
        assert rpc.RangeResponse.FromString(read_short_range(store, request)) == model.response(request), request

        request = model.request([5, 40, 300])
        expected, response = model.response(request), rpc.RangeResponse()
        for piece in read_range_slices(store, request, slice_keys=model.random.choice([4, 10, 100])):
            response.MergeFromString(piece)
            if model.random.random() < 0.1:
                model.write()
        assert response == expected, request


@pytest.mark.parametrize("kind", [WorkLimitBefore11, WorkLimitBefore4])
def test_a_short_range_in_a_log_entry_counts_as_the_same_work_as_in_slices(store, monkeypatch, kind):
    model = Model(store, 0)
    draw = model.random.randrange
    cases = [(model.request([-1, 0, 5, 40]), draw(600), draw(-1, 40)) for _ in range(500)]

    def left_after(request, size, keys):
        allowance = kind(size, keys_max=keys)
        answer = b"".join(allowance.read_range(store, request))
        return allowance.is_spent or answer, [max(left, -1) for left in allowance.left]

    short = [left_after(*case) for case in cases]
    monkeypatch.setattr(reading, "select_whole", lambda *_: None)

    assert short == [left_after(*case) for case in cases]


@pytest.mark.parametrize(
    ("values", "read_count"),
    [([b""] * SHORT_KEYS, 0), ([bytes(SHORT_BYTES // 4)] * 9, 1), ([b""] + [bytes(SHORT_BYTES)] * 9, 2)],
)
def test_a_range_with_many_keys_or_large_values_is_given_up_early(store, monkeypatch, values, read_count):
    fill(store, values)
    read, value = [], Store.value
    monkeypatch.setattr(Store, "value", lambda self, packed: read.append(packed) or value(self, packed))

    assert read_short_range(store, ALL) is None
    assert (len(read), store.operation_counts.ranges) == (read_count, 0)


def test_the_event_loop_gives_a_range_up_after_waiting_for_the_disk(store, monkeypatch):
    fill(store, [b""] * 15)
    assert read_short_range(store, ALL) is not None

    monkeypatch.setattr(store.disk_waits, "must_stop", lambda: True)

    assert read_short_range(store, ALL) is None


@pytest.mark.parametrize("seed", range(3))
def test_a_long_range_that_was_read_before_equals_the_model_in_one_step(store, seed):
    model, short_count = Model(store, seed), 0
    for _ in range(600):
        request = model.request([1])
        request.key, request.range_end = key(model.random.choice([0, 20])), model.random.choice([key(280), b"l"])

        short = read_short_range(store, request)

        response = short or b"".join(read_range_slices(store, request, slice_keys=40))
        assert rpc.RangeResponse.FromString(response) == model.response(request), request
        short_count += short is not None
        if model.random.random() < 0.1:
            model.write()
    assert 50 < short_count < 550


def test_the_head_of_a_queue_mostly_takes_one_step(store):
    fill(store, [b"job"] * 1000)
    head, long_count = rpc.RangeRequest(key=b"k", range_end=b"l", limit=1), 0
    for number in range(1000):
        short = read_short_range(store, head)
        response = rpc.RangeResponse.FromString(short or b"".join(read_range_slices(store, head, slice_keys=10)))
        assert ([one.key for one in response.kvs], response.count) == ([key(number)], 1000 - number)
        long_count += short is None
        apply_delete(store, rpc.DeleteRangeRequest(key=key(number)), wanted=False)

    assert long_count < 100


def test_cached_large_values_are_no_short_range(store):
    fill(store, [bytes(SHORT_BYTES // 4)] * 9)
    for _ in range(3):
        b"".join(read_range_slices(store, ALL))

    assert read_short_range(store, ALL) is None


@pytest.mark.parametrize("warm_count", [1, 2, 7])
def test_the_event_loop_reads_no_value_after_a_cold_one(store, monkeypatch, warm_count):
    fill(store, [b""] * 15)
    read, value = [], Store.value
    monkeypatch.setattr(Store, "value", lambda self, packed: read.append(packed) or value(self, packed))
    monkeypatch.setattr(store.disk_waits, "must_stop", lambda: len(read) > warm_count)

    assert (read_short_range(store, ALL), len(read)) == (None, warm_count + 1)
