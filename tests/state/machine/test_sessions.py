"""Writes with a session are applied once and answered as often as they are repeated, also after crashes and
snapshots.

A session is the cluster's record of a client's numbered writes, by which it recognizes a retry. `upkeep` does the
state machine's deferred work, such as compaction. An *advance* is a log entry that moves the replicated clock of
leases forward. `batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.errors import (
    ANSWER_NOT_KEPT,
    KEY_NOT_FOUND,
    SESSION_EXPIRED,
    SESSION_FULL,
    SESSION_SETTLED,
    SESSION_SHARED,
    TOO_MANY_SESSIONS,
    CorruptionError,
    InvalidArgument,
    Outcome,
    RequestError,
    SessionExpired,
)
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine, records, sessions
from raftkv.state.machine.sessions import Session, Sessions
from raftkv.state.mvcc import response_limit, work_limit
from raftkv.state.replicated_limits import SESSION_TTL_MS
from raftkv.version import OLDEST_GIVE_WAY, OWN_ANSWERS
from tests.state.machine.support import (
    CLUSTER,
    all_key_values,
    apply,
    batch,
    crash_and_reopen,
    delete,
    get,
    open_machine,
    put,
    txn,
)


def opened(machine: StateMachine) -> int:
    (answer,) = apply(machine, store_pb2.Command(open_session=store_pb2.OpenSessionRequest()))
    session: int = answer.session
    return session


def with_session_number(
    command: store_pb2.Command, session: int, sequence: int, *, settled_below: int = 0
) -> store_pb2.Command:
    command.session, command.sequence, command.settled_below = session, sequence, settled_below
    return command


def advance(machine: StateMachine, now_ms: int, *, coarse: bool = True) -> None:
    """Apply a clock entry for sessions."""
    said = store_pb2.Command(clock_advance=store_pb2.ClockAdvance(term=1, now_ms=now_ms, coarse=coarse))
    machine.apply([batch(machine.applied_index + 1, said, origin=0)])


def message(answer: object) -> str:
    assert isinstance(answer, RequestError), answer
    return answer.message


def test_a_repeated_write_gets_the_first_response_and_is_not_applied_again(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    session = opened(machine)
    write = with_session_number(put(b"a", b"1"), session, 1)

    (first,) = apply(machine, write)
    apply(machine, put(b"a", b"2"))
    again = apply(machine, write, write)

    assert again == [first, first]
    assert first.header.revision == 2
    assert (machine.revision, get(machine, b"a")) == (3, b"2")
    machine.close()


@pytest.mark.parametrize(
    "command",
    [
        put(b"a", b"3", prev_kv=True),
        delete(b"a"),
        txn(
            rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a")),
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"b")),
        ),
    ],
    ids=["previous", "delete", "txn"],
)
def test_responses_of_every_kind_are_stored_for_repeated_writes(tmp_path: Path, command: store_pb2.Command) -> None:
    machine = open_machine(tmp_path / "state")
    session = opened(machine)
    apply(machine, put(b"a", b"1"))
    write = with_session_number(command, session, 7)

    (first,) = apply(machine, write)
    machine.close()
    machine = open_machine(tmp_path / "state")

    assert apply(machine, write) == [first]
    assert first.ByteSize() > 0
    machine.close()


def test_a_repeated_write_that_was_refused_is_refused_again(tmp_path: Path) -> None:
    """It keeps its first result, even if it could succeed now."""
    machine = open_machine(tmp_path)
    session = opened(machine)
    write = with_session_number(put(b"a", b"", ignore_value=True), session, 1)

    (first,) = apply(machine, write)
    apply(machine, put(b"a", b"1"))
    (again,) = apply(machine, write)

    assert isinstance(again, InvalidArgument)
    assert message(first) == message(again) == KEY_NOT_FOUND
    machine.close()


def test_every_node_stores_the_responses_of_a_session(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    session = opened(machine)
    write = with_session_number(put(b"a", b"1", prev_kv=True), session, 1)
    machine.apply([batch(machine.applied_index + 1, write, origin=9)])

    (answer,) = apply(machine, write)

    assert answer.header.revision == 2
    assert machine.revision == 2
    machine.close()


def test_responses_are_stored_until_the_client_acknowledges_them(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    session = opened(machine)
    apply(machine, *(with_session_number(put(b"a", b"%d" % n), session, n) for n in (1, 2, 3)))

    apply(machine, with_session_number(put(b"a", b"4"), session, 4, settled_below=3))

    late, kept = apply(
        machine, with_session_number(put(b"a", b"2"), session, 2), with_session_number(put(b"a", b"3"), session, 3)
    )
    assert message(late) == SESSION_SETTLED
    assert kept.header.revision == 4
    assert get(machine, b"a") == b"4"
    machine.close()


def test_sessions_survive_a_crash(tmp_path: Path) -> None:
    path = tmp_path / "state"
    machine = open_machine(path)
    session = opened(machine)
    committed, replayed = (
        with_session_number(put(b"a", b"1"), session, 1),
        with_session_number(put(b"b", b"2"), session, 2),
    )
    (first,) = apply(machine, committed)
    machine.commit()
    entry = batch(machine.applied_index + 1, replayed)
    machine.apply([entry])

    machine = crash_and_reopen(machine, path)
    machine.apply([entry])

    one, two = apply(machine, committed, replayed)
    assert (one, two.header.revision) == (first, 3)
    assert machine.revision == 3
    machine.close()


def test_snapshots_contain_sessions(tmp_path: Path) -> None:
    giver, taker = open_machine(tmp_path / "giver"), open_machine(tmp_path / "taker")
    session = opened(giver)
    write = with_session_number(put(b"a", b"1"), session, 1)
    (first,) = apply(giver, write)
    meta = giver.prepare_snapshot()(tmp_path / "snapshot")
    giver.close()

    taker.install(tmp_path / "snapshot", meta)

    assert apply(taker, write) == [first]
    assert all_key_values(taker) == {b"a": b"1"}
    taker.close()


def test_an_unused_session_expires_by_the_clock_of_the_log(tmp_path: Path) -> None:
    path = tmp_path / "state"
    machine = open_machine(path)
    idle, busy = opened(machine), opened(machine)
    advance(machine, SESSION_TTL_MS - 1)
    (answer,) = apply(machine, with_session_number(put(b"a"), busy, 1))
    assert answer.header.revision == 2

    advance(machine, SESSION_TTL_MS)
    machine.close()
    machine = open_machine(path)

    gone, there = apply(machine, with_session_number(put(b"b"), idle, 1), with_session_number(put(b"b"), busy, 2))
    assert isinstance(gone, SessionExpired)
    assert there.header.revision == 3
    machine.close()


def test_a_clock_entry_for_sessions_expires_no_lease(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    apply(machine, store_pb2.Command(lease_grant=rpc.LeaseGrantRequest(ID=5, TTL=60)))

    advance(machine, 3_600_000)

    assert [lease.ID for lease in machine.leases.list().leases] == [5]
    assert machine.clock.clock_ms == 0
    machine.close()


def test_two_clients_that_use_one_session_get_an_error(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    session = opened(machine)
    apply(machine, with_session_number(put(b"a", b"1"), session, 1), with_session_number(delete(b"a"), session, 2))

    answers = apply(
        machine, with_session_number(put(b"a", b"other"), session, 1), with_session_number(delete(b"b"), session, 2)
    )

    assert [message(answer) for answer in answers] == [SESSION_SHARED, SESSION_SHARED]
    machine.close()


def test_a_session_of_another_cluster_is_unknown() -> None:
    ours, theirs = Sessions(CLUSTER), Sessions(CLUSTER + 1)
    ours.open(0)
    session = theirs.open(0)

    assert isinstance(session, int)
    assert ours.used(session, 0) is None


def test_a_client_that_acknowledges_no_responses_is_refused_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "ANSWERS_MAX", 2)
    machine = open_machine(tmp_path)
    greedy, modest = opened(machine), opened(machine)

    *_, refused = apply(machine, *(with_session_number(put(b"a", b"%d" % n), greedy, n) for n in (1, 2, 3)))
    fine, settled = apply(
        machine, with_session_number(put(b"b"), modest, 1), with_session_number(put(b"a"), greedy, 3, settled_below=2)
    )

    assert message(refused) == SESSION_FULL
    assert (fine.header.revision, settled.header.revision) == (4, 5)
    machine.close()


def test_the_stored_responses_of_a_session_are_limited_in_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "ANSWER_BYTES_MAX", 1000)
    machine = open_machine(tmp_path)
    session = opened(machine)
    apply(machine, put(b"a", b"x" * 1000))

    first, refused = apply(machine, *(with_session_number(put(b"a", b"v", prev_kv=True), session, n) for n in (1, 2)))
    (settled,) = apply(machine, with_session_number(put(b"a", b"v", prev_kv=True), session, 2, settled_below=2))

    assert first.prev_kv.value == b"x" * 1000
    assert message(refused) == SESSION_FULL
    assert settled.header.revision == 4
    machine.close()


def test_in_old_entries_the_number_of_sessions_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
    held = Sessions(CLUSTER)
    write_in(held, held.open(0), now_ms=0)

    assert message(held.open(0)) == TOO_MANY_SESSIONS
    held.expire(SESSION_TTL_MS)
    assert isinstance(held.open(SESSION_TTL_MS), int)


def test_sessions_that_expire_together_are_unknown_at_once_and_removed_in_slices(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(records, "SESSIONS_PER_SLICE", 10)
    machine = open_machine(tmp_path, commit_interval_s=0.0)
    expired = [opened(machine) for _ in range(35)]
    machine.commit()
    advance(machine, SESSION_TTL_MS)
    alive = opened(machine)

    answers = apply(machine, *(with_session_number(put(b"a"), session, 1) for session in (*expired, alive)))
    slices = 0
    while not machine.commit_due():
        machine.upkeep.before_job()
        slices += 1
    machine.commit()
    machine = crash_and_reopen(machine, tmp_path)

    assert [isinstance(answer, SessionExpired) for answer in answers] == 35 * [True] + [False]
    assert slices == 4
    (still,) = apply(machine, with_session_number(put(b"b"), alive, 2))
    assert still.header.revision == 3
    machine.close()


def test_a_commit_removes_every_session_that_has_expired(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    expired = opened(machine)
    machine.commit()
    advance(machine, SESSION_TTL_MS)
    machine.commit()

    machine = crash_and_reopen(machine, tmp_path)

    assert not machine.clock.has_sessions
    (answer,) = apply(machine, with_session_number(put(b"a"), expired, 1))
    assert isinstance(answer, SessionExpired)
    machine.close()


def write_in(held: Sessions, session_id: int | RequestError, *, now_ms: int) -> None:
    assert isinstance(session_id, int)
    session = held.used(session_id, now_ms)
    assert session is not None
    answer = rpc.PutResponse(header=rpc.ResponseHeader(revision=2))
    held.keep(session, with_session_number(put(b"a"), session_id, 1), answer)


def test_new_sessions_over_the_limit_replace_the_oldest_unused_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 3)
    held = Sessions(CLUSTER)
    used, idle, later = held.open(0), held.open(0), held.open(0)
    write_in(held, used, now_ms=0)
    assert isinstance(idle, int)
    assert isinstance(later, int)
    held.used(later, 5)  # A write that its session refused.

    flood = [held.open(7 + number) for number in range(20)]

    assert all(isinstance(one, int) for one in flood)
    alive = [session_id for session_id, session in held.take_changed() if session is not None]
    assert sorted(alive) == sorted([used, *flood[-2:]])


def test_restarted_nodes_replace_the_same_sessions_as_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 50)
    held = Sessions(CLUSTER)
    opened_at = {held.open(now_ms): now_ms for now_ms in (3, 3, 3, 5, 5, 4, 6) * 7}
    written = sorted(opened_at)[::5]
    for session_id in written:
        write_in(held, session_id, now_ms=9)
    kept = {session_id: session for session_id, session in held.take_changed() if session is not None}
    read = Sessions(CLUSTER, held.opened, {id_: Session.decode(one.encode()) for id_, one in kept.items()})

    for _ in range(30):
        assert held.open(10) == read.open(10)

    assert [(id_, one is None) for id_, one in held.take_changed()] == [
        (id_, one is None) for id_, one in read.take_changed()
    ]


def test_a_session_record_survives_encoding_and_damage_is_detected() -> None:
    session = Session(5, 3)
    session.keep(
        with_session_number(put(b"a"), 1, 4), rpc.PutResponse(header=rpc.ResponseHeader(revision=12)), room=100
    )
    session.keep(with_session_number(delete(b"a"), 1, 3), rpc.DeleteRangeResponse(deleted=2), room=100)

    assert Session.decode(session.encode()).encode() == session.encode()
    with pytest.raises(CorruptionError):
        Session.decode(session.encode()[:-3])


def gets(key: bytes) -> store_pb2.Command:
    """A txn that changes something and returns the value of a key."""
    return txn(
        rpc.RequestOp(request_put=rpc.PutRequest(key=b"changed")),
        rpc.RequestOp(request_range=rpc.RangeRequest(key=key)),
    )


def test_a_response_too_large_to_store_is_returned_once(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    session = opened(machine)
    apply(machine, put(b"a", b"x" * sessions.KEPT_ANSWER_BYTES_MAX))
    write = with_session_number(gets(b"a"), session, 1)

    (first,) = apply(machine, write)
    revision = machine.revision
    (again,) = apply(machine, write)

    assert len(first.responses[1].response_range.kvs[0].value) == sessions.KEPT_ANSWER_BYTES_MAX
    assert message(again) == ANSWER_NOT_KEPT
    assert again.outcome is Outcome.UNKNOWN
    assert machine.revision == revision
    machine.close()


def test_in_old_entries_new_responses_are_not_stored_beyond_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "ALL_ANSWER_BYTES_MAX", 3_000)
    machine = open_machine(tmp_path)
    one, two = opened(machine), opened(machine)
    apply(machine, put(b"a", b"x" * 2_000))
    kept, unkept = with_session_number(gets(b"a"), one, 1), with_session_number(gets(b"a"), two, 1)
    first = apply(machine, kept, unkept)

    machine.commit()
    machine = crash_and_reopen(machine, tmp_path)
    again = apply(machine, kept, unkept)

    assert again[0] == first[0]
    assert message(again[1]) == ANSWER_NOT_KEPT
    apply(machine, with_session_number(put(b"b"), one, 2, settled_below=2))
    later = with_session_number(gets(b"a"), two, 2)
    assert apply(machine, later) == apply(machine, later), "what was settled made room"
    machine.close()


def test_stored_responses_are_equal_on_all_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One node builds the responses to a batch, but all nodes build those that are stored, so the limits must not
    depend on it.
    """
    monkeypatch.setattr(work_limit, "BYTES_MAX", 3_000)
    monkeypatch.setattr(work_limit, "ANSWER_BYTES_MIN", 100)
    monkeypatch.setattr(response_limit, "SMALL_BYTES_MAX", 1_000)
    answering, other = open_machine(tmp_path / "answering"), open_machine(tmp_path / "other")
    for machine in (answering, other):
        session = opened(machine)
        apply(machine, put(b"a", b"x" * 2_000))
    commands = [
        gets(b"a"),
        with_session_number(gets(b"a"), session, 1),
        gets(b"a"),
        put(b"b"),
        with_session_number(gets(b"a"), session, 2),
    ]

    answers = apply(answering, *commands)
    other.apply([batch(other.applied_index + 1, *commands, origin=9)])

    too_large = [isinstance(answer, RequestError) for answer in answers]
    assert too_large == [False, False, True, False, True]
    assert (answering.revision, answering.hash_kv()) == (other.revision, other.hash_kv())
    for sequence in (1, 2):
        again = with_session_number(gets(b"a"), session, sequence)
        assert str(apply(answering, again)) == str(apply(other, again))
    answering.close()
    other.close()


@pytest.mark.parametrize("version", [OWN_ANSWERS - 1, OWN_ANSWERS])
def test_large_responses_of_one_session_leave_room_for_another_in_the_same_entry(version, tmp_path, monkeypatch):
    monkeypatch.setattr(work_limit, "BYTES_MAX", 3_000)
    monkeypatch.setattr(work_limit, "ANSWER_BYTES_MIN", 100)
    monkeypatch.setattr(response_limit, "SMALL_BYTES_MAX", 1_000)
    machine = open_machine(tmp_path)
    apply(machine, store_pb2.Command(raise_version=version), put(b"large", b"x" * 4_000), put(b"small"))
    one, two = opened(machine), opened(machine)

    answers = apply(machine, with_session_number(gets(b"large"), one, 1), with_session_number(gets(b"small"), two, 1))

    assert [isinstance(answer, RequestError) for answer in answers] == [True, version < OWN_ANSWERS]
    machine.close()


@pytest.fixture
def small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StateMachine]:
    """A state with today's rules, and room for ten large responses and about 100 sessions."""
    monkeypatch.setattr(sessions, "LARGE_ANSWERS_BYTES_MAX", 21_000)
    monkeypatch.setattr(sessions, "SESSIONS_BYTES_MAX", 100_000)
    monkeypatch.setattr(sessions, "UNUSED_SESSIONS_KEPT", 10)
    with closing(open_machine(tmp_path / "small")) as machine:
        apply(machine, store_pb2.Command(raise_version=OLDEST_GIVE_WAY), put(b"large", bytes(2000)))
        yield machine


def run_script(machine: StateMachine, *commands: store_pb2.Command) -> store_pb2.Command:
    """Apply writes in a new session that never settles them, and return the last one."""
    session = opened(machine)
    apply(machine, *(with_session_number(command, session, number) for number, command in enumerate(commands, 1)))
    return commands[-1]


def repeat_all(machine: StateMachine, writes: list[store_pb2.Command]) -> list[str]:
    """Repeat writes, check that none is applied again, and return their errors; empty for a response."""
    revision = machine.revision
    answers = apply(machine, *writes)
    assert machine.revision == revision
    return [answer.message if isinstance(answer, RequestError) else "" for answer in answers]


def test_the_oldest_large_responses_give_way_and_their_writes_are_not_applied_again(small: StateMachine) -> None:
    plain = run_script(small, delete(b"missing"))

    writes = [run_script(small, gets(b"large")) for _ in range(30)]

    assert repeat_all(small, [plain, *writes[:20], *writes[-8:]]) == [""] + [ANSWER_NOT_KEPT] * 20 + [""] * 8


def test_large_responses_give_way_within_one_entry(small: StateMachine) -> None:
    writes = [with_session_number(gets(b"large"), opened(small), 1) for _ in range(30)]

    answers = apply(small, *writes, *writes)

    assert not any(isinstance(answer, RequestError) for answer in answers[:30])
    assert 8 <= sum(not isinstance(answer, RequestError) for answer in answers[30:]) <= 10


def test_settled_responses_displace_no_others(small: StateMachine) -> None:
    old, busy = run_script(small, gets(b"large")), opened(small)

    for number in range(1, 500, 5):
        commands = [gets(b"large"), put(b"a"), put(b"b"), delete(b"a"), delete(b"b")]
        apply(
            small,
            *(with_session_number(one, busy, number + at, settled_below=number) for at, one in enumerate(commands)),
        )

    assert repeat_all(small, [old]) == [""]


def test_the_least_recently_used_sessions_give_way_and_their_writes_are_not_applied_again(small: StateMachine) -> None:
    busy, writes = run_script(small, put(b"a")), []

    for _ in range(200):
        writes.append(run_script(small, put(b"a")))
        assert repeat_all(small, [busy]) == [""]

    assert repeat_all(small, writes[:80] + writes[-80:]) == [SESSION_EXPIRED] * 80 + [""] * 80


@pytest.mark.parametrize("write_count", [0, 20, 100], ids=["unused", "many results", "very many results"])
def test_a_flood_of_sessions_displaces_no_older_one_with_few_results(small: StateMachine, write_count: int) -> None:
    old = run_script(small, put(b"a"))

    for _ in range(20 if write_count else 300):
        session = opened(small)
        apply(small, *(with_session_number(put(b"a"), session, number + 1) for number in range(write_count)), put(b"b"))

    assert len(small.records.sessions) < (20 if write_count else 200)
    assert repeat_all(small, [old]) == [""]
    assert small.records.sessions.find(session) is not None


def test_the_new_cluster_version_trims_what_old_entries_have_stored(small: StateMachine, tmp_path: Path) -> None:
    with closing(open_machine(tmp_path / "old")) as machine:
        apply(machine, store_pb2.Command(raise_version=OLDEST_GIVE_WAY - 1), put(b"large", bytes(2000)))
        old = [run_script(machine, gets(b"large")) for _ in range(20)]
        advance(machine, 1000)
        recent = [run_script(machine, gets(b"large")) for _ in range(8)]

        apply(machine, store_pb2.Command(raise_version=OLDEST_GIVE_WAY))
        advance(machine, 2000)

        assert repeat_all(machine, old + recent) == [ANSWER_NOT_KEPT] * 20 + [""] * 8
