"""Users, roles and tokens in the log and in the state. Permissions are checked when a command is applied, equally on
every member.

`wanted` names the proposer whose batches get responses. An *advance* is a log entry that moves the replicated clock of
leases forward. docs/glossary.md explains *session*. `batch` builds a log entry from commands, and `apply` applies
commands as the next one.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import InvalidArgument, PermissionDenied, RequestError, Unauthenticated
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.auth import THE_NODE, Caller
from raftkv.state.auth.tokens import digest_of
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc import meta
from raftkv.version import LONG_KEYS
from tests.growth.cost import lines_run
from tests.state.auth.support import READ, READ_WRITE, change, changes_adding_user, changes_enabling_auth, grant
from tests.state.machine.support import OWN_PROPOSER, apply, batch, crash_and_reopen, open_machine, put
from tests.state.machine.test_small_work import committing, raise_version

Command = store_pb2.Command


def auth(*changes: store_pb2.AuthChange) -> list[store_pb2.Command]:
    return [Command(auth=one) for one in changes]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    """Has the users root, and bob with all permissions for keys that begin with `bob/`."""
    made = open_machine(tmp_path / "state")
    answers = apply(made, *auth(*changes_adding_user("bob", (b"bob/", b"bob0", READ_WRITE)), *changes_enabling_auth()))
    assert not any(isinstance(answer, RequestError) for answer in answers), answers
    yield made
    made.close(commit=False)


def caller(machine: StateMachine, name: str = "bob") -> Caller:
    """A user who has just signed in."""
    return Caller(name, machine.records.users.revision)


def kinds(answers: list[Any]) -> list[type]:
    return [type(answer) for answer in answers]


def test_commands_need_the_permissions_of_their_caller(machine: StateMachine) -> None:
    bob, before = caller(machine), machine.revision

    assert kinds(apply(machine, put(b"bob/1"), put(b"eve/1"), caller=bob)) == [rpc.PutResponse, PermissionDenied]
    assert kinds(apply(machine, put(b"bob/1"))) == [InvalidArgument]
    assert kinds(apply(machine, put(b"bob/1"), caller=Caller("eve", 99))) == [Unauthenticated]
    assert kinds(apply(machine, put(b"eve/1"), caller=THE_NODE)) == [rpc.PutResponse]

    assert machine.revision == before + 2


def test_each_command_of_a_batch_has_the_permissions_of_its_own_caller(machine: StateMachine) -> None:
    entry = batch(machine.applied_index + 1, *(put(b"bob/%d" % number) for number in range(5)))
    payload = store_pb2.CommandBatch.FromString(entry.data)
    payload.callers.add(user="bob", auth_revision=machine.records.users.revision, commands=2)
    payload.callers.add(user="eve", auth_revision=machine.records.users.revision, commands=1)
    payload.callers.add(is_node=True, commands=1)
    entry = type(entry)(entry.index, entry.term, entry.kind, payload.SerializeToString())

    (answered,) = machine.apply([entry], wanted=OWN_PROPOSER)

    put_it = rpc.PutResponse
    assert kinds(answered.answers) == [put_it, put_it, Unauthenticated, put_it, InvalidArgument]


def test_a_permission_revoked_within_a_batch_is_gone_for_the_next_command(machine: StateMachine) -> None:
    root, bob = caller(machine, "root"), caller(machine)
    revoked = change("role_revoke_permission", role="bob", key=b"bob/", range_end=b"bob0")

    apply(machine, *auth(revoked), caller=root)

    assert kinds(apply(machine, put(b"bob/1"), caller=bob)) == [PermissionDenied]
    assert kinds(apply(machine, *auth(grant("bob", b"x")), caller=bob)) == [PermissionDenied]


def test_reads_need_the_permissions_of_their_caller(machine: StateMachine) -> None:
    apply(machine, put(b"bob/1"), put(b"eve/1"), caller=caller(machine, "root"))
    txn = rpc.TxnRequest(success=[rpc.RequestOp(request_range=rpc.RangeRequest(key=b"eve/1"))])
    bob = caller(machine)

    assert machine.range(rpc.RangeRequest(key=b"bob/1"), bob).count == 1
    for read in (
        lambda: machine.range_bytes(rpc.RangeRequest(key=b"eve/1"), bob),
        lambda: machine.range_slices(rpc.RangeRequest(key=b"bob/", range_end=b"\0"), bob),
        lambda: machine.read_txn(Txn(txn), bob),
    ):
        with pytest.raises(PermissionDenied):
            read()
    with pytest.raises(InvalidArgument, match="user name is empty"):
        machine.range(rpc.RangeRequest(key=b"bob/1"))


def test_keys_of_a_lease_are_listed_only_with_read_permission(machine: StateMachine) -> None:
    root = caller(machine, "root")
    apply(machine, Command(lease_grant=rpc.LeaseGrantRequest(ID=7, TTL=60)), put(b"eve/1", lease=7), caller=root)
    bob = caller(machine)

    assert machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=7), bob).grantedTTL == 60
    with pytest.raises(PermissionDenied):
        machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=7, keys=True), bob)
    with pytest.raises(PermissionDenied):
        machine.leases.list(bob)


LONG = b"x" * 600


@pytest.mark.parametrize(
    ("keys", "is_allowed"),
    [
        ([], True),
        ([b"bob/", b"bob/1", b"bob/2", LONG, LONG + b"1"], True),
        ([b"p1", b"q" * 511], True),
        ([b"p1", b"r"], False),
        ([b"bob/1", b"bob0"], False),
        ([b"bob/1", b"a"], False),
        ([b"bob/1", b"x"], False),
        ([b"bob/1", b"x" * 511], False),
        ([b"bob/1", b"y"], False),
        ([b"bob/1", LONG + b"z"], False),
    ],
)
def test_a_user_renews_a_lease_if_all_its_keys_are_in_the_users_ranges(
    machine: StateMachine, keys: list[bytes], is_allowed: bool
) -> None:
    root, lease = caller(machine, "root"), Command(lease_grant=rpc.LeaseGrantRequest(ID=7, TTL=60))
    ranges = auth(grant("bob", LONG, LONG + b"z"), grant("bob", b"p", b"q" * 600))
    apply(machine, Command(raise_version=LONG_KEYS), *ranges, caller=root)
    apply(machine, lease, *(put(key, lease=7) for key in keys), caller=root)

    (answer,) = apply(machine, Command(lease_renew=rpc.LeaseKeepAliveRequest(ID=7)), caller=caller(machine))

    assert isinstance(answer, PermissionDenied) != is_allowed


def test_a_session_can_be_used_only_by_its_user(machine: StateMachine) -> None:
    bob, root = caller(machine), caller(machine, "root")
    (opened,) = apply(machine, Command(open_session=store_pb2.OpenSessionRequest()), caller=bob)

    def numbered(key: bytes) -> store_pb2.Command:
        command = put(key)
        command.session, command.sequence = opened.session, 1
        return command

    (theirs,) = apply(machine, numbered(b"bob/1"), caller=root)
    assert "session is unknown" in theirs.message
    (refused,) = apply(machine, numbered(b"eve/1"), caller=bob)
    assert isinstance(refused, PermissionDenied)
    (done,) = apply(machine, numbered(b"bob/1"), caller=bob)

    apply(machine, *auth(change("role_delete", role="bob")), caller=root)

    assert apply(machine, numbered(b"bob/1"), caller=bob) == [done], "it was made, whatever he may do by now"


def test_puts_during_a_commit_respect_permissions(machine: StateMachine) -> None:
    raise_version(machine)
    bob, first = caller(machine), machine.applied_index + 1
    entries = [batch(first + n, put(key), caller=bob) for n, key in enumerate([b"bob/1", b"eve/1", b"bob/1"])]
    machine.begin_commit()
    machine.lend()

    _, batches, _ = machine.apply_small(entries, OWN_PROPOSER)

    assert kinds([one.answers[0] for one in batches]) == [rpc.PutResponse, PermissionDenied, rpc.PutResponse]
    machine.write_commit()
    machine.end_commit()


def test_a_lease_with_keys_of_others_is_protected_during_a_commit(machine: StateMachine) -> None:
    raise_version(machine)
    bob, root = caller(machine), caller(machine, "root")
    apply(machine, *(Command(lease_grant={"ID": n, "TTL": 60}) for n in (1, 2)), put(b"eve/1", lease=1), caller=root)
    machine.commit()
    apply(machine, put(b"eve/1", lease=2), caller=root)
    entries = [batch(machine.applied_index + n, put(b"bob/1", lease=n), caller=bob) for n in (1, 2)]

    with committing(machine):
        _, batches, _ = machine.apply_small(entries, OWN_PROPOSER)

    assert kinds([one.answers[0] for one in batches]) == [rpc.PutResponse, PermissionDenied]


@pytest.mark.long
def test_adding_a_user_runs_as_many_lines_whatever_their_number(machine: StateMachine) -> None:
    def add(first: int, count: int) -> None:
        changes = [change("user_add", name=f"u{number}") for number in range(first, first + count)]
        apply(machine, *auth(*changes), caller=caller(machine, "root"))

    few = lines_run(lambda: add(0, 100), package="raftkv")
    add(1_000, 10_000)

    assert lines_run(lambda: add(20_000, 100), package="raftkv") < 1.1 * few
    assert len(machine.records.users.users) == 10_202


# Signing in


def signed_in(machine: StateMachine, token: str, *, user: str = "bob", revision: int | None = None) -> Any:
    entry = store_pb2.SignIn(
        user=user,
        auth_revision=machine.records.users.revision if revision is None else revision,
        digest=digest_of(token),
        ttl_ms=1000,
    )
    (answer,) = apply(machine, Command(sign_in=entry))
    return answer


def test_a_token_ends_with_its_user_its_password_or_authentication(tmp_path: Path) -> None:
    ends = (
        change("user_delete", name="bob"),
        change("user_change_password", name="bob", hashedPassword="x"),
        change("disable"),
    )
    for number, end in enumerate(ends):
        machine = open_machine(tmp_path / str(number))
        apply(machine, *auth(*changes_adding_user("bob"), *changes_enabling_auth()))
        assert not isinstance(signed_in(machine, "t"), RequestError)
        machine.commit()
        machine = crash_and_reopen(machine, tmp_path / str(number))
        assert machine.records.tokens.find(digest_of("t")) == caller(machine)

        apply(machine, *auth(end), caller=caller(machine, "root"))

        assert machine.records.tokens.find(digest_of("t")) is None
        machine.close()


def test_a_revoked_token_stays_revoked_and_the_other_ones_of_its_user_stay_valid(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    apply(machine, *auth(*changes_adding_user("bob"), *changes_enabling_auth()))
    signed_in(machine, "ended")
    signed_in(machine, "other")
    machine.commit()
    sign_out = Command(sign_out=store_pb2.SignOut(digest=digest_of("ended")))

    apply(machine, sign_out, sign_out, Command(tokens_used={"digests": [digest_of("ended")]}), caller=THE_NODE)
    machine.commit()
    machine = crash_and_reopen(machine, tmp_path)

    assert [machine.records.tokens.find(digest_of(token)) for token in ("ended", "other")] == [None, caller(machine)]
    machine.close()


def test_a_login_fails_if_the_password_changed_meanwhile(machine: StateMachine) -> None:
    looked_at = machine.records.users.revision
    new = change("user_change_password", name="bob", hashedPassword="new")
    apply(machine, *auth(new), caller=caller(machine, "root"))

    assert "authentication failed" in signed_in(machine, "t", revision=looked_at).message
    assert machine.records.tokens.find(digest_of("t")) is None


def test_tokens_expire_by_the_clock_of_the_log(machine: StateMachine) -> None:
    signed_in(machine, "used")
    signed_in(machine, "idle")
    assert machine.clock.has_sessions, "the clock is to go on"
    assert machine.clock.coarse_every_ms == 250

    def at(now_ms: int) -> None:
        said = Command(clock_advance=store_pb2.ClockAdvance(term=1, now_ms=now_ms, coarse=True))
        machine.apply([batch(machine.applied_index + 1, said, origin=0)])

    at(900)
    apply(machine, Command(tokens_used=store_pb2.TokensUsed(digests=[digest_of("used")])))
    at(1300)

    assert machine.records.tokens.find(digest_of("used")) == caller(machine)
    assert machine.records.tokens.find(digest_of("idle")) is None


# The state


def test_users_and_tokens_survive_a_crash_and_a_snapshot(machine: StateMachine, tmp_path: Path) -> None:
    apply(machine, *auth(grant("bob", b"x", b"", READ)), caller=caller(machine, "root"))
    signed_in(machine, "t")
    other = open_machine(tmp_path / "other")

    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    other.install(tmp_path / "snapshot", meta)

    assert other.records.users == machine.records.users
    assert other.records.users.is_on
    assert other.records.tokens.find(digest_of("t")) == caller(machine)
    assert other.range(rpc.RangeRequest(key=b"x"), caller(other)).count == 0
    other.close()


def test_a_store_without_users_has_no_records_of_authentication(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    answers = apply(machine, *auth(change("disable"), change("enable"), change("user_delete", name="x")), put(b"k"))
    assert [type(answer).__name__ for answer in answers] == [
        "AuthStatusResponse",
        "FailedPrecondition",
        "FailedPrecondition",
        "PutResponse",
    ]
    machine.commit()

    assert machine.records.users.revision == 1
    assert meta.committed(machine._store, b"auth") == []
    assert machine.range(rpc.RangeRequest(key=b"k")).count == 1
    machine.close()
