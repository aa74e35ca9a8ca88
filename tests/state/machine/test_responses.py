"""The response to a write depends neither on deleted keys nor on its neighbours, and changes nothing that is stored.

`wanted` names the proposer whose batches get responses. docs/glossary.md explains *session*. `batch` builds a log
entry from commands, and `apply` applies commands as the next one.
"""

import random
import tracemalloc
from contextlib import closing

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.store_pb2 import Command
from raftkv.state.mvcc import creation_order, index_entries, reading, response_limit, selection, work_limit
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import OWN_PROPOSER, apply, batch, delete, open_machine, put, txn
from tests.state.machine.test_sessions import opened, with_session_number

OLDEST = {"sort_target": "CREATE", "sort_order": "ASCEND", "limit": 1}
OPTIONS = [
    OLDEST,
    {"sort_target": "CREATE", "sort_order": "DESCEND", "limit": 1},
    {"sort_target": "MOD", "sort_order": "ASCEND", "limit": 1},
    {"sort_order": "DESCEND"},
    {"min_mod_revision": 1},
    {"count_only": True},
    {"limit": 1},
    {},
]
MEGABYTE = bytes(1_000_000)
both_ways = pytest.mark.parametrize("in_session", [False, True], ids=["alone", "in a session"])


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path / "answering", map_bytes=1 << 28)) as machine:
        apply(machine, Command(raise_version=CLUSTER_VERSION))
        yield machine


@pytest.fixture
def scanned(monkeypatch):
    """The number of keys in each walk over the index."""
    counts, read = [], index_entries._latest_versions
    monkeypatch.setattr(
        index_entries, "_latest_versions", lambda store, keys: counts.append(len(keys)) or read(store, keys)
    )
    return counts


def below(prefix, **options):
    return {"key": prefix + b"/", "range_end": prefix + b"0", **options}


def use(machine, lock, count):
    apply(machine, *(put(b"%b/%06d" % (lock, number)) for number in range(count)))
    apply(machine, delete(**below(lock)))


def enter(lock, number, options=OLDEST):
    return txn({"request_put": {"key": b"%b/new%03d" % (lock, number)}}, {"request_range": below(lock, **options)})


def reads(count, key=b"large"):
    return txn({"request_put": {"key": b"written"}}, *[{"request_range": {"key": key}}] * count)


def apply_together(machine, commands, in_session):
    session = opened(machine) if in_session else 0
    return apply(
        machine, *(with_session_number(command, session, number) for number, command in enumerate(commands, 1))
    )


def counts(answers):
    return [answer.responses[1].response_range.count for answer in answers]


def messages(answers):
    return [getattr(answer, "message", None) for answer in answers]


@both_ways
@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_each_contender_for_a_used_lock_gets_its_response(machine, monkeypatch, options, in_session):
    monkeypatch.setattr(work_limit, "KEYS_MAX", 4000)
    monkeypatch.setattr(response_limit, "RESERVE_KEYS_MIN", 4000)
    use(machine, b"lock", 3000)

    answers = apply_together(machine, [enter(b"lock", number, options) for number in range(20)], in_session)

    assert counts(answers) == list(range(1, 21))


def test_the_deleted_keys_of_a_hundred_locks_are_scanned_once(machine, monkeypatch, scanned):
    monkeypatch.setattr(work_limit, "KEYS_MAX", 1000)
    monkeypatch.setattr(work_limit, "ANSWER_KEYS_MIN", 10)
    locks = [b"locks/%d" % number for number in range(100)]
    for lock in locks:
        use(machine, lock, 150)
    scanned.clear()

    answers = apply(machine, *(enter(lock, number) for number in range(3) for lock in locks))

    assert counts(answers) == [1] * 100 + [2] * 100 + [3] * 100
    assert sum(scanned) == 100 * 151


@pytest.mark.parametrize("seed", range(3))
def test_cached_ranges_see_the_earlier_writes_of_their_txn_and_other_reads_do_not(machine, monkeypatch, seed):
    monkeypatch.setattr(reading, "SHORT_KEYS", 6)
    monkeypatch.setattr(reading, "COUNTED_KEYS", 3)
    monkeypatch.setattr(creation_order, "RANGE_KEYS_MIN", 1)
    monkeypatch.setattr(selection, "FEW_KEYS", 1 + 3 * seed)
    rng, keys, read_count = random.Random(seed), set(), 0
    requests = [rpc.RangeRequest(**below(b"q", **options)) for options in OPTIONS]

    def uncached():
        return machine.inspect(
            lambda store: [
                b"".join(reading.read_range_slices(store, one, may_cache=False, with_deleted=True)) for one in requests
            ]
        )

    for _ in range(60):
        operations, expected_counts, before = [], [], uncached()
        for key in rng.sample([b"q/%02d" % number for number in range(16)], 3):
            is_put = rng.random() < 0.4
            keys = keys | {key} if is_put else keys - {key}
            operations.append({"request_put" if is_put else "request_delete_range": {"key": key}})
            operations += [{"request_range": one} for one in requests]
            expected_counts += [len(keys)] * len(requests)
        steps = machine.apply_in_steps([batch(machine.applied_index + 1, txn(*operations))], wanted=OWN_PROPOSER)
        try:
            while True:
                next(steps)
                at = rng.randrange(len(requests))
                short = machine.inspect(lambda store, at=at: reading.read_short_range(store, requests[at]))
                assert short in (None, before[at])
                read_count += short is not None
        except StopIteration as end:
            found = [one.response_range for one in end.value[0].answers[0].responses if one.HasField("response_range")]
        assert [one.count for one in found] == expected_counts
        assert found[-len(requests) :] == list(map(rpc.RangeResponse.FromString, uncached()))
    assert read_count > 50


@pytest.mark.long
@both_ways
def test_responses_of_one_value_have_256_mib_whatever_their_neighbours_ask_for(machine, in_session):
    apply(machine, put(b"large", MEGABYTE))

    found = messages(apply_together(machine, [reads(count) for count in [70] + [20] * 150 + [1] * 269], in_session))

    assert found[0] == errors.ANSWER_TOO_LARGE.format(size=64)
    assert set(found[1:151]) == {errors.ANSWERS_TOO_LARGE.format(small=2, size=64)}
    assert found[151:] == [None] * 268 + [errors.SMALL_ANSWERS_TOO_LARGE.format(size=256)]


@pytest.mark.long
@both_ways
def test_many_large_responses_need_no_memory_beyond_the_limit_of_their_entry(machine, in_session):
    apply(machine, put(b"large", MEGABYTE))
    tracemalloc.start()
    try:
        answers = apply_together(machine, [reads(20) for _ in range(200)], in_session)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert messages(answers).count(None) == 3
    assert peak_bytes < 70 << 20


@both_ways
def test_ranges_that_no_cache_shortens_are_limited_and_their_error_names_the_keys(machine, monkeypatch, in_session):
    monkeypatch.setattr(work_limit, "KEYS_MAX", 4000)
    monkeypatch.setattr(response_limit, "RESERVE_KEYS_MIN", 4000)
    apply(machine, *(put(b"q/%d" % number) for number in range(3000)))
    commands = [enter(b"q", number, {"sort_order": "DESCEND", "limit": 1}) for number in range(9)]

    found = messages(apply_together(machine, [*commands, reads(1, b"q/0")], in_session))

    assert found[:2] + found[-2:] == [None, None, errors.ANSWERS_READ_TOO_MUCH.format(keys=4000), None]


def test_a_session_stores_the_same_on_the_member_that_uses_its_reserve(machine, monkeypatch, tmp_path):
    monkeypatch.setattr(work_limit, "BYTES_MAX", 250_000)
    keys = [b"%d" % number for number in range(6)]
    with closing(open_machine(tmp_path / "other")) as other:
        apply(other, Command(raise_version=CLUSTER_VERSION))
        for member in (machine, other):
            apply(member, *(put(key, bytes(100_000)) for key in keys))
            session = opened(member)
        commands = [
            with_session_number(Command(delete_range={"key": key, "prev_kv": True}), session, int(key) + 1)
            for key in keys
        ]

        answers = apply(machine, *commands)
        other.apply([batch(other.applied_index + 1, *commands)])

        assert [answer.prev_kvs[0].key for answer in answers] == keys
        assert machine.records.sessions.find(session) == other.records.sessions.find(session)
