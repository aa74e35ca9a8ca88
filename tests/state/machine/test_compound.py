"""The commands that do the work of several etcd requests: increments, and taking a lock.

A lock has a *queue* of keys, one for each holder or waiter. A *reader* holds it in shared mode, and a *writer* alone.
docs/glossary.md explains *session*. `batch` builds a log entry from commands, and `apply` applies commands as the next
one.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv.client.coordination.signatures import sign
from raftkv.errors import NotFound
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command, IncrementRequest, IncrementResponse
from raftkv.state.machine import StateMachine, compound
from raftkv.state.machine.replay import replay_entries
from raftkv.state.mvcc import writer_candidates
from tests.state.machine.support import apply, batch, open_machine, put
from tests.state.machine.test_sessions import opened, with_session_number

FRAMED = {"head_min": b"3 ", "head_max": b"7 ", "tail": b"."}
MARKED = sign(0, is_shared=True)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    with closing(open_machine(tmp_path)) as machine:
        yield machine


def increment(**fields: Any) -> Command:
    return Command(increment=IncrementRequest(**{"key": b"n", "by": 1, **fields}))


def stored(machine: StateMachine) -> list[bytes]:
    (found,) = apply(machine, Command(range=rpc_pb2.RangeRequest(key=b"n")))
    return [item.value for item in found.kvs]


@pytest.mark.parametrize(
    ("before", "fields", "result", "after"),
    [
        (b"-1", {}, "ADDED", b"0"),
        (b"%d" % (2**63 - 1), {}, "ADDED", b"%d" % 2**63),
        (b"1", {"by": -1, "least": 0, "most": 0}, "ADDED", b"0"),
        (b"5 9.", FRAMED, "ADDED", b"5 10."),
        (b"0", {"by": -1, "least": 0}, "OUT_OF_BOUNDS", None),
        (b"0", {"most": 0}, "OUT_OF_BOUNDS", None),
        (b"0", {"key": b"other"}, "MISSING", None),
        *((value, FRAMED, "OTHER_VALUE", None) for value in (b"2 9.", b"8 9.", b"5 99", b"5 .", b"5")),
        *((value, {}, "OTHER_VALUE", None) for value in (b"", b"1\n", b"1.0", b"9" * 21, b"9" * 500)),
    ],
)
def test_an_increment_changes_only_a_number_of_the_requested_form(
    machine: StateMachine, before: bytes, fields: dict[str, Any], result: str, after: bytes | None
) -> None:
    written, answer = apply(machine, put(b"n", before), increment(**fields))

    assert (IncrementResponse.Result.Name(answer.result), stored(machine)) == (result, [after or before])
    assert machine.revision == written.header.revision + (after is not None)


def test_a_repeated_increment_gets_its_first_response(machine: StateMachine) -> None:
    command = with_session_number(increment(creates=True), opened(machine), 1)

    first, _, again = apply(machine, command, increment(), command)

    assert (first.value, again, stored(machine)) == (b"1", first, [b"2"])


def test_a_replay_can_end_between_two_increments_of_an_entry(machine: StateMachine) -> None:
    entry = batch(machine.applied_index + 1, *[increment(creates=True)] * 5, origin=0)

    replay_entries(machine, [entry], last_revision=machine.revision + 3)

    machine.stop_at(0)
    assert stored(machine) == [b"3"]


def lock(lease: int, **fields: Any) -> Command:
    return Command(lock={"prefix": b"q/", "lease": lease, "grant_ttl": 5, **fields})


def test_a_repeated_lock_is_recognized_at_a_member_with_another_minimum_ttl(machine: StateMachine) -> None:
    session = opened(machine)

    first, again = apply(machine, *(with_session_number(lock(7, grant_ttl=ttl), session, 1) for ttl in (2, 5)))

    assert (first.key_count, first.ttl, again) == (1, 2, first)


def test_a_repeated_lock_whose_key_is_gone_is_not_reported_as_free(machine: StateMachine) -> None:
    command = with_session_number(lock(7), opened(machine), 1)

    first, *_, again = apply(machine, command, lock(7, leaves=True), lock(8), command)

    assert (first.key_count, again.key_count) == (1, 0)


def test_a_lock_without_a_grant_needs_an_existing_lease(machine: StateMachine) -> None:
    assert isinstance(apply(machine, lock(7, grant_ttl=0))[0], NotFound)


def test_leaving_a_queue_deletes_all_keys_of_the_lease_in_one_revision(machine: StateMachine) -> None:
    """A restore can stop only between two commands."""
    entered, _, left = apply(machine, lock(7), increment(creates=True, lease=7), lock(7, leaves=True))

    assert (left.create_revision, stored(machine)) == (entered.create_revision, [])
    assert machine.revision == entered.create_revision + 2


@pytest.mark.parametrize("seed", range(3))
def test_the_length_of_a_queue_is_exact_or_known_after_one_search(machine: StateMachine, seed: int) -> None:
    rng, prefixes = random.Random(seed), (b"q/", b"q/5/", b"r/")
    for lease in range(1000, 1120, 2):
        prefix, other = rng.choices(prefixes, k=2)
        changes = (
            [put(other + b"%d" % number, b"") for number in range(rng.choice((1, 110)))],
            [
                Command(
                    delete_range={"key": other + rng.choice((b"", b"10")), "range_end": rng.choice((b"q0", b"r/98"))}
                )
            ],
            [lock(rng.randrange(1000, lease + 1), leaves=True)],
        )
        *_, answer = apply(machine, *rng.choice(changes), lock(lease, prefix=prefix))
        if not answer.key_count:
            machine.range(requests.oldest(prefix, 1))
            (answer,) = apply(machine, lock(lease + 1, prefix=prefix))

        found = machine.range(rpc_pb2.RangeRequest(key=prefix, range_end=requests.end_of(prefix)))
        assert answer.key_count == sum(b"/" not in item.key[len(prefix) :] for item in found.kvs)


def is_behind_writer(answer: Any) -> bool | None:
    return answer.is_behind_writer if answer.HasField("is_behind_writer") else None


def test_only_a_reader_is_told_whether_a_writer_is_before_it(machine: StateMachine) -> None:
    values = (MARKED, MARKED, b"", MARKED, MARKED)

    answers = apply(machine, *(lock(lease, value=value) for lease, value in enumerate(values, start=1)))

    assert list(map(is_behind_writer, answers)) == [False, False, None, True, True]


@pytest.mark.parametrize("between", [[lock(8)], [lock(7, leaves=True), lock(8, value=MARKED)]])
def test_a_repeated_reader_is_told_nothing_after_a_later_writer_or_its_own_end(machine: StateMachine, between) -> None:
    command = with_session_number(lock(7, value=MARKED), opened(machine), 1)

    first, *_, again = apply(machine, command, *between, command)

    assert (is_behind_writer(first), is_behind_writer(again)) == (False, None)


@pytest.mark.parametrize("has_writer", [False, True])
def test_readers_share_the_work_of_reading_a_long_queue(machine: StateMachine, monkeypatch, has_writer: bool) -> None:
    monkeypatch.setattr(compound, "CANDIDATES_MAX", 40)
    apply(machine, *(lock(lease) for lease in range(1, 101)))
    apply(machine, *(put_member(lease, MARKED) for lease in range(1 + has_writer, 101)))
    (uncached,) = apply(machine, lock(101, value=MARKED))
    machine.range(requests.oldest(b"q/", 1))

    answers = apply(machine, *(lock(lease, value=MARKED) for lease in range(102, 106)))

    assert list(map(is_behind_writer, [uncached, *answers])) == [None, None, None, has_writer, has_writer]


def put_member(lease: int, value: bytes, prefix: bytes = b"q/", *, is_attached: bool = True) -> Command:
    return Command(put={"key": requests.key_of(prefix, lease), "value": value, "lease": lease * is_attached})


@pytest.mark.parametrize(("limit", "value"), [("KEYS_MAX", 1000), ("KEYS_MAX", 4), ("UNREAD_CHANGES_MAX", 2)])
def test_what_a_reader_is_told_follows_every_change(machine: StateMachine, monkeypatch, limit: str, value: int) -> None:
    monkeypatch.setattr(writer_candidates, limit, value)
    monkeypatch.setattr(writer_candidates, "DELETIONS_MAX", 1)
    rng, prefixes, told = random.Random(value), (b"q/", b"q/5/"), []
    for lease in range(100, 400, 2):
        prefix, other = rng.choices(prefixes, k=2)
        earlier = lease - rng.randrange(1, 7)
        changes = (
            [lock(lease + 1, prefix=other)],
            [lock(earlier, leaves=True)],
            [put_member(earlier, rng.choice((b"", MARKED)), other, is_attached=rng.random() < 0.7)] * 3,
            [put(other + b"notes", b"")],
            [Command(delete_range={"key": other, "range_end": requests.end_of(other)})],
        )
        apply(machine, *rng.choice(changes))
        (answer,) = apply(machine, lock(lease, prefix=prefix, value=MARKED))

        found = machine.range(rpc_pb2.RangeRequest(key=prefix, range_end=requests.end_of(prefix))).kvs
        told.append(is_behind_writer(answer))
        assert told[-1] in (None, any(requests.is_contender(prefix, one) and one.value != MARKED for one in found))
    assert {True, False} <= set(told)
    assert None not in told or value == 4
