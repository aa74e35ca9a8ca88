"""The command that hands out jobs."""

import random
from contextlib import closing

import pytest

from raftkv.errors import InvalidArgument, NotFound
from raftkv.pb import rpc_pb2
from raftkv.pb.job_keys import CLAIMED_BYTES
from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import NOBODY
from raftkv.state.machine import job_claims
from raftkv.state.machine.replay import replay_entries
from raftkv.state.mvcc.validate import check_command
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import apply, batch, compact, delete, everything, open_machine, put
from tests.state.machine.test_sessions import numbered, opened

GRANT = Command(lease_grant={"ID": 7, "TTL": 600})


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
    command = numbered(claim(), opened(machine), 1)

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
    assert list(everything(machine)) == [b"q/jobs/00002", b"q/jobs/00003", b"q/taken/00002"]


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

    assert [key for key in everything(machine) if b"taken" in key] == [b"q/taken/00000", b"q/taken/00001"]


def test_a_claim_does_not_read_finished_or_taken_jobs_again(machine, monkeypatch):
    apply(machine, *jobs(range(6000)), delete(b"q/jobs/", b"q/jobs/03000"), *jobs(range(3000, 5990), b"taken"), claim())
    select_slice, slices = job_claims.select_slice, []
    monkeypatch.setattr(job_claims, "select_slice", lambda *given: slices.append(given) or select_slice(*given))

    *_, response = apply(machine, *jobs([5]), delete(b"q/taken/04000"), claim(count=3))

    assert claimed(response) == [5, 4000, 5991]
    assert len(slices) <= 2


@pytest.mark.parametrize("seed", range(6))
def test_the_free_jobs_never_depend_on_the_cache(machine, seed, monkeypatch):
    """Members have different caches, and must make the same claims."""
    limits = {"queue_heads.NAMES_MAX": 6, "queue_heads.HEADS_MAX": 3 + seed, "store.DEFERRED_KEYS_MIN": 8}
    for name, limit in limits.items():
        monkeypatch.setattr(f"raftkv.state.mvcc.{name}", limit)
    monkeypatch.setattr(job_claims, "SLICE_KEYS", 3)
    monkeypatch.setattr(job_claims, "SLICES_PER_STEP", 2)
    choose, prefixes = random.Random(seed), (b"q/", b"q/jobs/")
    names = [b"", b"a/taken/b", *(b"%016x" % (number + 1) for number in range(12)), *[b"1" * 600][: seed % 2]]

    def key():
        area = choose.choice((b"jobs/", b"jobs/", b"taken/", b"jobs.due/"))
        return choose.choice(prefixes) + area + choose.choice(names)

    steps = [
        lambda: [put(key()) for _ in range(10)],
        lambda: [put(key(), lease=7)],
        lambda: [delete(key()) for _ in range(5)],
        lambda: [delete(*sorted((key(), key())))],
        lambda: [claim(prefix=choose.choice(prefixes), count=3)],
        lambda: [Command(lease_revoke={"ID": 7}), GRANT],
        lambda: [compact(machine.revision)],
    ]
    for step in choose.choices(steps, (6, 4, 4, 1, 3, 1, 1), k=400):
        apply(machine, *step())
        machine.upkeep.when_idle()
        keys, prefix, count = everything(machine), choose.choice(prefixes), choose.choice((1, 3, 50))
        waiting, due = (
            [one.removeprefix(area) for one in keys if one.startswith(area)]
            for area in (prefix + b"jobs/", prefix + b"jobs.due/")
        )
        free = [name for name in waiting if prefix + b"taken/" + name not in keys]
        expected = free[:count], job_claims.due_ns_of(due[0]) if due else 0

        assert next(filter(None, (machine.first_jobs(prefix, count, NOBODY) for _ in range(99)))) == expected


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
