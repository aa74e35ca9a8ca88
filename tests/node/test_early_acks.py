"""What is foreseen of puts is what they are answered when they are applied; what cannot be foreseen is left alone."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.node.early_acks import BACKLOG_BYTES_MAX, EarlyAcks, PutForecast
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.machine import StateMachine, sessions
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from tests.node.support import noop
from tests.state.machine.support import US, apply, batch, delete, open_machine, put, txn

THEM = (2, 7)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    made = open_machine(tmp_path)
    yield made
    made.close(commit=False)


def opened(machine: StateMachine) -> int:
    (answer,) = apply(machine, store_pb2.Command(open_session=store_pb2.OpenSessionRequest()))
    session: int = answer.session
    return session


def numbered(session: int, sequence: int, *, settled_below: int = 0, key: bytes = b"k") -> store_pb2.Command:
    command = put(key)
    command.session, command.sequence, command.settled_below = session, sequence, settled_below
    return command


def grant(lease: int) -> store_pb2.Command:
    return store_pb2.Command(lease_grant=rpc.LeaseGrantRequest(ID=lease, TTL=60))


def revoke(lease: int) -> store_pb2.Command:
    return store_pb2.Command(lease_revoke=rpc.LeaseRevokeRequest(ID=lease))


def forecast(machine: StateMachine) -> PutForecast:
    return PutForecast(machine.records, machine.revision, wanted=US, leases=machine.known_leases)


def foreseen(machine: StateMachine, *entries: Entry) -> list:
    """What is foreseen of these, once it is compared with what comes of them."""
    told = forecast(machine).responses(entries)
    answered = {one.sequence: one for one in machine.apply(entries, wanted=US)}
    assert all(answered[one.sequence] == one for one in told)
    return told


def revisions(told: list) -> list[list[int]]:
    return [[answer.header.revision for answer in one.answers] for one in told]


def test_own_puts_are_acknowledged_with_correct_revisions(machine: StateMachine) -> None:
    told = foreseen(
        machine,
        noop(1),
        batch(2, put(b"a"), put(b"b")),
        batch(3, put(b"a"), origin=THEM[0], incarnation=THEM[1]),
        batch(4, put(b"a")),
    )

    assert [one.sequence for one in told] == [2, 4]
    assert revisions(told) == [[2, 3], [5]]


def test_puts_with_a_lease_are_acknowledged_while_the_lease_exists(machine: StateMachine) -> None:
    apply(machine, grant(9))
    assert revisions(foreseen(machine, batch(2, put(b"a", lease=9)), batch(3, put(b"a", lease=9)))) == [[2], [3]]

    apply(machine, revoke(9))

    assert foreseen(machine, batch(5, put(b"a", lease=9))) == []


def test_no_batch_is_acknowledged_twice(machine: StateMachine) -> None:
    entries = [batch(index, put(b"a")) for index in (1, 2, 3)]
    early = forecast(machine)

    assert revisions(early.responses(entries[:2])) == [[2], [3]]
    assert early.responses(entries[:2]) == []
    assert revisions(early.responses(entries)) == [[4]]


def test_a_new_entry_costs_the_same_behind_any_number_of_entries(machine: StateMachine) -> None:
    """While the apply thread writes a commit to a slow disk, thousands of entries can wait for it."""
    looked_at: list[Entry] = []

    class Entries(list[Entry]):
        def __iter__(self) -> Iterator[Entry]:
            return map(self.look, super().__iter__())

        def __reversed__(self) -> Iterator[Entry]:
            return map(self.look, super().__reversed__())

        def look(self, entry: Entry) -> Entry:
            looked_at.append(entry)
            return entry

    entries = Entries(batch(index, put(b"a")) for index in range(1, 101))
    early = forecast(machine)
    early.responses(entries)
    looked_at.clear()

    entries.append(batch(101, put(b"a")))
    assert revisions(early.responses(entries)) == [[102]]

    assert len(looked_at) <= 2


def test_batches_of_other_nodes_are_examined_only_when_needed(machine: StateMachine) -> None:
    theirs = batch(1, put(b"a"), origin=THEM[0], incarnation=THEM[1])
    early = forecast(machine)

    assert early.responses([theirs]) == []
    assert revisions(early.responses([theirs, batch(2, put(b"a"))])) == [[3]]


@pytest.mark.parametrize(
    "command",
    [
        delete(b"a"),
        txn(rpc.RequestOp(request_put=rpc.PutRequest(key=b"a"))),
        put(b"a", prev_kv=True),
        put(b"a", ignore_value=True),
        put(b"a", lease=9),
        put(b""),
        put(b"k" * (KEY_BYTES_MAX + 1)),
        store_pb2.Command(open_session=store_pb2.OpenSessionRequest()),
        store_pb2.Command(clock_advance=store_pb2.ClockAdvance(term=1, now_ms=1)),
        numbered(session=1234, sequence=1),
    ],
    ids=lambda command: command.WhichOneof("operation"),
)
def test_nothing_is_acknowledged_behind_a_command_with_unknown_result(
    machine: StateMachine, command: store_pb2.Command
) -> None:
    entries = [batch(1, put(b"a")), batch(2, put(b"b"), command), batch(3, put(b"c"))]
    early = forecast(machine)

    assert [one.sequence for one in early.responses(entries)] == [1]
    assert early.responses([*entries, batch(4, put(b"d"))]) == []


def test_nothing_is_acknowledged_behind_a_membership_change(machine: StateMachine) -> None:
    change = Entry(2, 1, EntryKind.MEMBERSHIP, b"", Membership(voters=frozenset({1, 2, 3})))

    assert len(foreseen(machine, batch(1, put(b"a")), change, batch(3, put(b"c")))) == 1


def test_nothing_is_acknowledged_behind_a_snapshot(machine: StateMachine) -> None:
    early = forecast(machine)

    assert len(early.responses([batch(1, put(b"a")), batch(21, put(b"b"))])) == 1
    assert early.responses([batch(21, put(b"b")), batch(22, put(b"b"))]) == []


def test_a_repeated_batch_takes_no_revision(machine: StateMachine) -> None:
    machine.apply([batch(1, put(b"a"), sequence=1)])

    told = foreseen(
        machine,
        batch(2, put(b"a"), sequence=1),
        batch(3, put(b"b"), sequence=2),
        batch(4, put(b"b"), sequence=2),
        batch(5, put(b"c"), incarnation=US[1] + 1, sequence=1),
        batch(6, put(b"c"), sequence=3),
        batch(7, put(b"c"), origin=0),
        noop(8),
    )

    assert [one.sequence for one in told] == [2]
    assert machine.revision == 5


def test_a_repeated_write_of_a_session_is_not_acknowledged_again(machine: StateMachine) -> None:
    session = opened(machine)

    told = foreseen(
        machine,
        batch(2, numbered(session, 1), numbered(session, 3, settled_below=2), put(b"b")),
        batch(3, numbered(session, 2), numbered(session, 4)),
    )
    assert revisions(told) == [[2, 3, 4], [5, 6]]
    for sequence in (1, 3, 4):  # Settled, known from before the commit, and known from within it.
        index = machine.applied_index + 1
        assert foreseen(machine, batch(index, numbered(session, sequence))) == []
        told = foreseen(
            machine, batch(index + 1, numbered(session, 10 + index)), batch(index + 2, numbered(session, 10 + index))
        )
        assert len(told) == 1


def test_a_full_session_gets_no_early_ack(machine: StateMachine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "ANSWERS_MAX", 3)
    session = opened(machine)
    machine.apply([batch(2, numbered(session, 1))])

    told = foreseen(machine, *(batch(index, numbered(session, index)) for index in range(3, 7)))

    assert len(told) == 2


@pytest.mark.long
@pytest.mark.parametrize("seed", range(200))
def test_random_early_acks_equal_the_applied_results(machine: StateMachine, seed: int) -> None:
    rng = random.Random(seed)
    ours = [opened(machine), opened(machine)]
    apply(machine, grant(1))
    told = 0

    def command() -> store_pb2.Command:
        kind = rng.random()
        if kind < 0.03:
            return rng.choice([delete(b"1"), put(b"2", prev_kv=True), txn(), put(b"", b""), put(b"3", lease=3)])
        if kind < 0.05:
            return rng.choice([grant(1), grant(2), revoke(1), revoke(2)])
        if kind < 0.5:
            return put(b"%d" % rng.randrange(5), lease=rng.choice([0, 0, 1, 2]))
        settled_below = rng.choice([0, 0, rng.randrange(30)])
        return numbered(rng.choice(ours), rng.randrange(60), settled_below=settled_below)

    def entry(index: int) -> Entry:
        if rng.random() < 0.1:
            return noop(index)
        origin, incarnation = rng.choice([US, US, US, THEM, (US[0], US[1] + rng.choice([-1, 0, 0]))])
        commands = [command() for _ in range(rng.randrange(1, 4))]
        sequence = rng.choice([index, index, index, rng.randrange(1, 40)])
        return batch(
            index,
            *commands,
            origin=origin,
            incarnation=incarnation,
            sequence=sequence,
            settled_below=rng.choice([0, max(0, sequence - 5)]),
        )

    for _ in range(40):
        first = machine.applied_index + 1
        told += len(foreseen(machine, *(entry(first + n) for n in range(rng.randrange(1, 8)))))

    assert told > 0


def test_puts_acknowledged_before_a_defragmentation_are_still_expected(machine: StateMachine) -> None:
    apply(machine, grant(9))
    acks = EarlyAcks(machine, wanted=US)
    entries = [batch(2, put(b"a")), batch(3, put(b"a", lease=9)), batch(4, put(b"a", lease=9))]
    acks.allow_early_acks()
    batches, _ = acks.committed(entries)
    assert len(batches) == 3
    acks.go_on()

    machine.defragment()

    for entry in entries:
        acks.verify(machine.apply([entry], wanted=US))
        acks.allow_early_acks()
        acks.acknowledge()
        acks.go_on()


def test_early_acks_pause_until_a_large_backlog_is_applied(machine: StateMachine) -> None:
    acks = EarlyAcks(machine, wanted=US)
    backlog = [batch(index, put(b"a", bytes(BACKLOG_BYTES_MAX // 4))) for index in range(1, 7)]
    acks.committed(backlog)

    acks.allow_early_acks()
    assert not acks.acknowledge()
    acks.go_on()
    acks.verify(machine.apply(backlog[:4], wanted=US))

    acks.allow_early_acks()
    assert revisions(acks.acknowledge()) == [[6], [7]]


def test_early_acks_continue_through_a_long_commit(machine: StateMachine) -> None:
    acks = EarlyAcks(machine, wanted=US)
    acks.allow_early_acks()

    for index in range(1, 7):
        batches, _ = acks.committed([batch(index, put(b"a", bytes(BACKLOG_BYTES_MAX // 4)))])

        assert revisions(batches) == [[index + 1]]
