"""The command that hands out jobs.

A *claim* is a key on a worker's lease that marks a job as taken, and a job without one is *free*. `upkeep` does the
state machine's deferred work, such as compaction. `batch` builds a log entry from commands, and `apply` applies
commands as the next one.
"""

import cProfile
import gc
import random
import tracemalloc
from contextlib import closing
from functools import partial

import pytest

from raftkv.errors import InvalidArgument, NotFound
from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import ANONYMOUS
from raftkv.state.machine import job_claims
from raftkv.state.machine.replay import replay_entries
from raftkv.state.mvcc.validate import check_command
from raftkv.state.replicated_limits import CLAIMED_BYTES
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import all_key_values, apply, batch, compact, delete, open_machine, put, txn
from tests.state.machine.test_sessions import opened, with_session_number

GRANT = Command(lease_grant={"ID": 7, "TTL": 600})
MAP_BYTES = 1 << 20


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, Command(raise_version=CLUSTER_VERSION), GRANT)
        yield machine


def claim(**fields):
    return Command(claim={"prefix": b"q/", "lease": 7, "token": b"me", "count": 1, **fields})


def jobs(numbers, area=b"jobs"):
    return [put(b"q/%b/%05d" % (area, number)) for number in numbers]


def claimed(response):
    return [int(one.job.key[-5:]) for one in response.jobs]


def test_a_claim_takes_the_oldest_free_jobs_with_the_writes_of_a_transaction(machine):
    *_, response = apply(machine, *jobs([3, 2, 1]), *jobs([1], b"taken"), put(b"q/jobs.due/%016x/a" % 99), claim())

    found = machine.range(rpc_pb2.RangeRequest(key=b"q/", range_end=b"q0", min_mod_revision=response.revision))
    assert (claimed(response), response.free_count, response.due_ns) == ([2], 1, 99)
    assert [(one.key, one.value, one.version, one.lease) for one in found.kvs] == [
        (b"q/jobs/00002", b"v", 2, 0),
        (b"q/taken/00002", b"me", 1, 7),
    ]


def test_a_repeated_claim_gets_its_first_response(machine):
    command = with_session_number(claim(), opened(machine), 1)

    *_, first, again, following = apply(machine, *jobs([1, 2]), command, command, claim())

    assert (claimed(first), again, claimed(following)) == ([1], first, [2])


def test_a_claim_without_its_lease_changes_nothing(machine):
    added, error = apply(machine, *jobs([1]), claim(lease=8))

    assert (type(error), machine.revision) == (NotFound, added.header.revision)


def test_a_job_is_finished_and_the_next_one_claimed_only_while_its_claim_is_unchanged(machine):
    *_, first = apply(machine, *jobs([1, 2, 3]), claim())
    ending = claim(finishes=[b"taken/00001", b"jobs/00001"], finishes_revision=first.revision)

    wrong, second, again = apply(machine, claim(finishes=[b"taken/00001"], finishes_revision=1), ending, ending)

    assert (wrong.revision, second.revision, again.revision) == (0, first.revision + 1, 0)
    assert list(all_key_values(machine)) == [b"q/jobs/00002", b"q/jobs/00003", b"q/taken/00002"]


@pytest.mark.parametrize(("notes", "expected"), [(None, []), (b"has died", []), (b"has failed", [1, 2])])
def test_a_claim_stops_at_a_job_that_has_lost_its_worker(machine, notes, expected):
    apply(machine, *jobs([1, 2]), claim(), delete(b"q/taken/00001"))
    if notes:
        apply(machine, put(b"q/jobs.notes/00001", notes))

    (response,) = apply(machine, claim(count=2, stop_words=[b"died"]))

    assert (claimed(response), response.is_held_up) == (expected, not expected)


def test_jobs_in_advance_are_first_attempts_and_at_most_a_quarter_of_the_backlog(machine):
    apply(machine, *jobs(range(15)), *jobs([4], b"jobs.notes"))

    assert list(map(claimed, apply(machine, *[claim(count=0, ahead=30)] * 3))) == [[0, 1, 2], [3], []]


def test_a_large_job_is_claimed_alone_and_never_in_advance(machine):
    apply(machine, put(b"q/jobs/00000", bytes(CLAIMED_BYTES)), *jobs(range(1, 9)))

    assert list(map(claimed, apply(machine, claim(count=0, ahead=1), claim(count=2)))) == [[], [0]]


def test_a_restore_can_stop_between_two_claims_of_an_entry(machine):
    apply(machine, *jobs(range(5)))

    replay_entries(machine, [batch(machine.applied_index + 1, *[claim()] * 5)], last_revision=machine.revision + 2)

    assert [key for key in all_key_values(machine) if b"taken" in key] == [b"q/taken/00000", b"q/taken/00001"]


def calls_in(work):
    """Count the calls of functions, which unlike the time do not depend on the host."""
    with cProfile.Profile() as profile:
        work()
    return sum(one.callcount for one in profile.getstats())


def restart(machine, path):
    machine.close()
    return open_machine(path, map_bytes=MAP_BYTES)


def install_snapshot(machine, path):
    prepared = machine.prepare_snapshot()
    prepared(path / "snapshot")
    machine.install(path / "snapshot", machine.records.applied)
    return machine


def defragment(machine, _path):
    machine.defragment()
    return machine


@pytest.mark.long
@pytest.mark.parametrize("load", [lambda machine, _: machine, restart, install_snapshot, defragment])
def test_the_work_of_a_claim_does_not_depend_on_finished_taken_or_waiting_jobs(tmp_path, load):
    def work_at_each_stage(path, size):
        machine, work = open_machine(path), []
        apply(machine, Command(raise_version=CLUSTER_VERSION), GRANT)
        stages = [
            ([*jobs(range(3 * size)), delete(b"q/jobs/", b"q/jobs/%05d" % size)], size),
            (jobs(range(size + 1, 2 * size), b"taken"), 2 * size),
            (jobs(range(0, size, 2)), 0),  # Failed jobs are retried.
            ([delete(b"q/jobs/", b"q/jobs/%05d" % size)], 2 * size + 1),
        ]
        for commands, expected in stages:
            apply(machine, *commands)
            machine = load(machine, path)
            work.append(calls_in(partial(machine.first_jobs, b"q/", 5, ANONYMOUS)))
            assert claimed(*apply(machine, claim())) == [expected]
        machine.close()
        return work

    small, large = (work_at_each_stage(tmp_path / str(size), size) for size in (20, 2100))

    assert max(large) < 2 * max(small)


@pytest.mark.long
def test_a_backlog_needs_no_memory_besides_the_index(machine):
    tracemalloc.start()
    try:
        apply(machine, *jobs(range(5000)))
        machine.defragment()
        gc.collect()
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert kept < 20 * 5000


@pytest.mark.long
@pytest.mark.parametrize("area", [b"jobs", b"taken"])
def test_a_start_and_a_deletion_of_a_range_do_not_visit_each_key(tmp_path, area):
    def work(area):
        with closing(open_machine(tmp_path / area.decode())) as machine:
            apply(machine, *jobs(range(3000), area))
            return calls_in(machine.defragment) + calls_in(lambda: apply(machine, delete(b"q/", b"q0")))

    assert work(area) < work(b"other") + 1000


def test_the_end_of_a_lease_does_not_visit_each_key_that_looks_like_a_job(tmp_path):
    def work(area):
        with closing(open_machine(tmp_path / area.decode())) as machine:
            keys = [put(b"ci/%b/%d" % (area, number), lease=7) for number in range(3000)]
            apply(machine, Command(raise_version=CLUSTER_VERSION), GRANT, *keys)
            return calls_in(lambda: apply(machine, Command(lease_revoke={"ID": 7})))

    assert work(b"jobs") < work(b"runs") + 1000


def test_a_deleted_key_that_looks_like_a_claim_costs_one_lookup(tmp_path):
    def work(part):
        with closing(open_machine(tmp_path / part.decode())) as machine:
            apply(machine, *(put(b"user/%d/%b/at" % (number, part)) for number in range(1000)))
            return calls_in(lambda: apply(machine, delete(b"user/", b"user0")))

    assert work(b"taken") < work(b"given") + 6 * 1000


def free_jobs_in(keys, prefix, count):
    waiting, due = (
        [one.removeprefix(area) for one in keys if one.startswith(area)]
        for area in (prefix + b"jobs/", prefix + b"jobs.due/")
    )
    free = [name for name in waiting if prefix + b"taken/" + name not in keys]
    return free[:count], job_claims.due_ns_of(due[0]) if due else 0


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(8))
def test_the_free_jobs_depend_only_on_the_keys(tmp_path, seed, monkeypatch):
    """Members start, compact and roll back at different times, and must make the same claims."""
    limits = {"sorted_keys.CHUNK_KEYS_MAX": 2, "free_jobs.SLICE_KEYS": 2 + seed % 8, "store.DEFERRED_KEYS_MIN": 6}
    limits |= {"free_jobs.HEAD_KEYS_MAX": 4, "free_jobs.HEADS_MAX": 2 + seed % 7, "free_jobs.RANGE_KEYS_MIN": 1}
    for name, limit in limits.items():
        monkeypatch.setattr(f"raftkv.state.mvcc.{name}", limit)
    choose, prefixes = random.Random(seed), (b"q/", b"q/jobs/", b"q/taken/", b"/")[: 1 + seed % 4]
    names = [b"", b"a/taken/b", *(b"%016x" % (number + 1) for number in range(12))]
    names += [
        b"%016x" % size + b"1" * size for size in (487, 488, 489, 600) if seed % 3
    ]  # Around the longest short key.
    machine = open_machine(tmp_path, map_bytes=MAP_BYTES)
    apply(machine, Command(raise_version=CLUSTER_VERSION), GRANT)

    def key():
        area = choose.choice((b"jobs/", b"jobs/", b"jobs/", b"taken/", b"jobs.due/"))
        return choose.choice(prefixes) + area + choose.choice(names)

    def some_keys():
        return sorted({key() for _ in range(8)})

    steps = [
        lambda: [put(key()) for _ in range(10)],
        lambda: [put(key(), lease=7) for _ in range(3)],
        lambda: [txn(*(rpc_pb2.RequestOp(request_put={"key": one}) for one in some_keys()))],
        lambda: [delete(key()) for _ in range(5)],
        lambda: [delete(*sorted((key(), key()))), put(key())],
        lambda: [claim(prefix=choose.choice(prefixes), count=3)],
        lambda: [Command(lease_revoke={"ID": 7}), GRANT],
        lambda: [compact(machine.revision)],
    ]
    try:
        for number, step in enumerate(choose.choices(steps, (3, 4, 2, 4, 2, 3, 2, 1), k=300)):
            apply(machine, *step())
            if number == 100 + seed % 100:
                apply(machine, put(b"overfills the map", bytes(4 * MAP_BYTES)), delete(b"overfills the map"))
                apply(machine, compact(machine.revision))
            elif choose.random() < 0.03:
                machine = choose.choice((restart, install_snapshot, defragment))(machine, tmp_path)
            elif number > 50 and choose.random() < 0.5:  # Until then, the index stays in the data file.
                machine.upkeep.when_idle()
            keys, count = all_key_values(machine), choose.choice((1, 3, 5, 50))

            for prefix in prefixes:
                assert machine.first_jobs(prefix, count, ANONYMOUS) == free_jobs_in(keys, prefix, count)
    finally:
        machine.close()


@pytest.mark.parametrize(
    "fields",
    [
        {"prefix": b"q"},
        {"prefix": b"q/" * 600},
        {"lease": 0},
        {"ahead": 64},
        {"token": bytes(2000)},
        {"finishes": [b"a"] * 5},
        {"finishes": [b"a"], "first_notes": b"{}"},
    ],
)
def test_an_invalid_claim_does_not_enter_the_log(fields):
    with pytest.raises(InvalidArgument, match="raftkv: "):
        check_command(claim(**fields))
