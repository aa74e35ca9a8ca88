"""Each rule for old log entries holds at its last cluster version, and not at the next one.

A *forced* member is one that was started with `--force-new-cluster`. docs/glossary.md explains *timeline* and
*session*.
"""

from contextlib import closing

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.store_pb2 import Command, MemberChange
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.auth import ANONYMOUS, THE_NODE, tokens
from raftkv.state.machine import sessions
from raftkv.state.machine.sessions import Sessions
from raftkv.state.mvcc import work_limit
from tests.state.machine.support import BOOTSTRAP, CLUSTER, apply, delete, get, open_machine, put, txn
from tests.state.machine.test_sessions import opened, with_session_number

KEYS_MAX = 10
ALL = {"key": b"k", "range_end": b"l"}


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr(work_limit, "KEYS_MAX", KEYS_MAX)
    monkeypatch.setattr(sessions, "LARGE_ANSWERS_BYTES_MAX", 1500)
    monkeypatch.setattr(sessions, "SESSIONS_BYTES_MAX", 10_000)
    monkeypatch.setattr(tokens, "TOKENS_MAX", 1)


def succeeds(machine, *commands, caller=None):
    return not isinstance(apply(machine, *commands, caller=caller)[-1], RequestError)


def fill(machine):
    apply(machine, *(put(b"k%d" % number) for number in range(2 * KEYS_MAX)))


def change_members(machine, membership, data=b""):
    machine.apply([Entry(machine.applied_index + 1, 1, EntryKind.MEMBERSHIP, data, membership)])


def takes_a_long_key(machine):
    return succeeds(machine, put(bytes(512)))


def limits_deletions(machine):
    fill(machine)
    deletion = rpc.RequestOp(request_delete_range=ALL)
    return not succeeds(machine, txn(deletion, deletion))


def stores_the_role_of_a_member(machine):
    change_members(machine, Membership(voters=frozenset({1, 2}), learners=frozenset({3})))
    return machine.records.table.member(3).isLearner


def salts_a_session(machine):
    """With another ID, the later writes of the session would be refused."""
    (answer,) = apply(machine, Command(open_session={"salt": 7}))
    return answer.session != Sessions(CLUSTER).open(0)


def answers_after_a_large_response(machine):
    fill(machine)
    session = opened(machine)
    large, small = txn(rpc.RequestOp(request_range=ALL)), txn(rpc.RequestOp(request_range={"key": b"k0"}))
    return succeeds(machine, with_session_number(large, session, 1), with_session_number(small, session, 2))


def compares_many_deleted_keys(machine):
    fill(machine)
    apply(machine, delete(**ALL))
    return succeeds(machine, Command(txn={"compare": [ALL], "success": [{"request_put": {"key": b"a"}}]}))


def refuses_the_command_of_a_member(machine):
    return not succeeds(machine, Command(publish={"ID": 1, "name": "other"}), caller=ANONYMOUS)


def drops_the_oldest_response(machine):
    apply(machine, put(b"k", bytes(1000)))
    writes = [with_session_number(put(b"k", bytes(1000), prev_kv=True), opened(machine), 1) for _ in range(2)]
    return not succeeds(machine, *writes, writes[0])


def deletes_the_oldest_session(machine):
    oldest, *_ = [opened(machine) for _ in range(20)]
    return not succeeds(machine, with_session_number(put(b"k"), oldest, 1))


def limits_all_tokens(machine):
    changes = [{"user_add": {"name": "root"}}, {"user_grant_role": {"user": "root", "role": "root"}}, {"enable": {}}]
    apply(machine, *(Command(auth=change) for change in changes))
    login = {"user": "root", "auth_revision": machine.records.users.revision, "ttl_ms": 1000}
    apply(machine, *(Command(sign_in=login | {"digest": digest}) for digest in (b"1", b"2")), caller=THE_NODE)
    return len(machine.records.tokens) == 1


FIRST_VERSIONS = {
    takes_a_long_key: 2,
    limits_deletions: 4,
    stores_the_role_of_a_member: 6,
    salts_a_session: 7,
    answers_after_a_large_response: 8,
    compares_many_deleted_keys: 11,
    refuses_the_command_of_a_member: 12,
    drops_the_oldest_response: 14,
    deletes_the_oldest_session: 14,
    limits_all_tokens: 14,
}


@pytest.mark.parametrize("is_reopened", [False, True], ids=["after the raise", "after a restart"])
@pytest.mark.parametrize("is_old", [True, False], ids=["old", "new"])
@pytest.mark.parametrize("behaviour", FIRST_VERSIONS, ids=lambda behaviour: behaviour.__name__)
def test_a_behaviour_begins_with_its_cluster_version(tmp_path, behaviour, is_old, is_reopened):
    machine = open_machine(tmp_path)
    apply(machine, Command(raise_version=FIRST_VERSIONS[behaviour] - is_old))
    if is_reopened:
        machine.close()
        machine = open_machine(tmp_path)

    with closing(machine):
        assert behaviour(machine) is not is_old


def test_a_new_state_has_none_of_the_later_behaviours(tmp_path):
    for behaviour in FIRST_VERSIONS:
        with closing(open_machine(tmp_path / behaviour.__name__)) as machine:
            assert not behaviour(machine), behaviour.__name__


@pytest.mark.parametrize(("bump", "revisions"), [(1000, (1002, 1002)), (0, (2, -1))])
def test_the_bump_of_a_forced_member_raises_the_revision_and_compacts_the_history(tmp_path, bump, revisions):
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, Command(raise_version=12), put(b"k", b"kept"))
        change = MemberChange(branch={"parent": 1, "revision": 2, "timeline": 2, "bump": bump})

        change_members(machine, BOOTSTRAP.membership, change.SerializeToString())

    with closing(open_machine(tmp_path)) as machine:
        assert (machine.revision, machine.compact_revision) == revisions
        assert get(machine, b"k") == b"kept"
