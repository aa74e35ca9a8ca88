"""Which renewals are certain behind a backlog. Tier ten of the simulator checks the rule in running clusters.

The *backlog* is the committed entries that are not applied yet. A lease renewal is *certain* if none of them can
change its result. `tests.sim` describes the tiers of the simulator. An *advance* is a log entry that moves the
replicated clock of leases forward. `batch` builds a log entry from commands, and `apply` applies commands as the next
one.
"""

from contextlib import closing

import pytest

from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.state.command_table import COMMANDS
from raftkv.state.machine import backlog as rule
from raftkv.state.machine.backlog import Backlog
from tests.state.auth.support import user_changes
from tests.state.machine.support import OWN_PROPOSER, apply, batch, delete, open_machine, put

APP, OTHER, ROOT = (Caller(name, ALWAYS_VALID) for name in ("app", "other", "root"))
LEASE, MISSING, TTL_S, DEADLINE_MS = 7, 8, 5, 5500
RENEWAL = Command(lease_renew={"ID": LEASE})


@pytest.fixture
def machine(tmp_path):
    changes = [change for name in ("root", "app", "other") for change in user_changes(name)]
    changes += [{"user_grant_role": {"user": "root", "role": "root"}}, {"enable": {}}]
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, *(Command(auth=change) for change in changes))
        apply(machine, Command(lease_grant={"ID": LEASE, "TTL": TTL_S}), put(b"app/lock", lease=LEASE), caller=APP)
        yield machine


def backlog_of(machine, *entries):
    backlog = Backlog(machine.applied_index, OWN_PROPOSER)
    for entry in entries:
        backlog.add(entry)
    return backlog


def early_ttl(machine, backlog, caller=APP, lease_id=LEASE):
    response = machine.inspect(lambda store: backlog.response(store, machine.records, caller, lease_id))
    return None if response is None else response.TTL


def behind(machine, command, by):
    return backlog_of(machine, batch(machine.applied_index + 1, command, caller=by))


def advance(now_ms, **fields):
    return Command(clock_advance={"term": 1, "now_ms": now_ms, **fields})


def attaching(key):
    return {
        "put": put(key, lease=LEASE),
        "nested txn": Command(
            txn={"failure": [{"request_txn": {"success": [{"request_put": {"key": key, "lease": LEASE}}]}}]}
        ),
        "increment": Command(increment={"key": key, "lease": LEASE}),
        "new counter": Command(increment={"key": key, "creates": True, "lease_if_new": LEASE}),
        "lock": Command(lock={"prefix": key, "lease": LEASE}),
        "claim": Command(claim={"prefix": key, "lease": LEASE}),
    }


HARMLESS = {
    "deletion of its key": (delete(b"app/", b"app0"), APP),
    "revocation of another lease": (Command(lease_revoke={"ID": MISSING}), APP),
    "repeated grant": (Command(lease_grant={"ID": LEASE, "TTL": 1}), APP),
    "advance before the deadline": (advance(DEADLINE_MS - 1), None),
    "coarse advance": (advance(60_000, coarse=True), None),
    "advance of a deposed leader": (advance(60_000, term=0), None),
    "change of another user": (Command(auth={"user_delete": {"name": "other"}}), ROOT),
    "change of another role": (Command(auth={"role_delete": {"role": "others"}}), ROOT),
    **{f"own {name}": (command, APP) for name, command in attaching(b"app/more/").items()},
}
UNCERTAIN = {
    "revocation": (Command(lease_revoke={"ID": LEASE}), THE_NODE),
    "release": (Command(lock={"prefix": b"app/", "lease": LEASE, "leaves": True}), APP),
    "advance to the deadline": (advance(DEADLINE_MS), None),
    "new password": (Command(auth={"user_change_password": {"name": "app"}}), ROOT),
    "change of its role": (Command(auth={"role_revoke_permission": {"role": "apps", "key": b"app/"}}), ROOT),
    "end of authentication": (Command(auth={"disable": {}}), ROOT),
    "new cluster version": (Command(raise_version=3), THE_NODE),
    "unknown command": (Command(), APP),
    **{f"foreign {name}": (command, ROOT) for name, command in attaching(b"other/").items()},
}


@pytest.mark.parametrize("case", HARMLESS)
def test_a_renewal_is_certain_behind_a_command_that_cannot_change_it(machine, case):
    assert early_ttl(machine, behind(machine, *HARMLESS[case])) == TTL_S


@pytest.mark.parametrize("case", UNCERTAIN)
def test_a_renewal_is_uncertain_behind_a_command_that_might_change_it(machine, case):
    assert early_ttl(machine, behind(machine, *UNCERTAIN[case])) is None


@pytest.mark.parametrize("case", ["revocation", "change of its role", "unknown command", "foreign put"])
def test_a_renewal_is_certain_again_when_that_command_has_failed(machine, case):
    backlog = behind(machine, *UNCERTAIN[case])

    backlog.applied(backlog.index)

    assert early_ttl(machine, backlog) == TTL_S


@pytest.mark.parametrize("case", ["revocation", "change of its role", "unknown command", "foreign put"])
def test_a_renewal_stays_uncertain_while_a_second_such_command_waits(machine, case):
    command, caller = UNCERTAIN[case]
    backlog = backlog_of(machine, batch(3, command, caller=caller), batch(4, command, caller=caller))

    backlog.applied(3)

    assert early_ttl(machine, backlog) is None


def test_an_overdue_lease_that_the_next_advance_will_end_is_uncertain(machine, monkeypatch):
    monkeypatch.setattr("raftkv.state.lease.commands.LEASES_ENDED_MAX", 1)
    apply(machine, Command(lease_grant={"ID": MISSING, "TTL": 1}), caller=THE_NODE)
    machine.apply([batch(machine.applied_index + 1, advance(DEADLINE_MS))])

    assert machine.inspect(lambda store: store.leases.exists(LEASE))
    assert early_ttl(machine, backlog_of(machine)) is None


def renewal(sequence=1, caller=APP):
    return RENEWAL, {"origin": 2, "sequence": sequence, "caller": caller}


def at(now_ms):
    return advance(now_ms), {"origin": 0}


@pytest.mark.parametrize(
    ("entries", "is_certain"),
    [
        ([at(3000), renewal(), at(3000 + DEADLINE_MS - 1)], True),
        ([at(3000), renewal(), at(8000), renewal(2), at(13_000)], True),
        ([at(3000), renewal(), at(3000 + DEADLINE_MS)], False),
        ([at(DEADLINE_MS), renewal(), at(6000)], False),
        ([at(3000), renewal(caller=OTHER), at(6000)], False),
        ([renewal(), at(3000), renewal(), at(6000)], False),
    ],
    ids=["in time", "twice", "long ago", "too late", "forbidden", "a copy"],
)
def test_a_renewal_in_the_backlog_puts_off_the_deadline_if_it_will_succeed(machine, entries, is_certain):
    log = [batch(index, command, **fields) for index, (command, fields) in enumerate(entries, start=3)]
    backlog, ttls = backlog_of(machine, *log), []

    for entry in log:
        ttls.append(early_ttl(machine, backlog))
        machine.apply([entry])

    assert machine.inspect(lambda store: store.leases.exists(LEASE)) == is_certain
    assert set(ttls) == {TTL_S} if is_certain else TTL_S not in ttls


def test_the_copy_of_an_applied_renewal_puts_off_no_deadline(machine):
    command, fields = renewal()
    machine.apply([batch(3, command, **fields)])

    backlog = backlog_of(machine, batch(4, advance(3000)), batch(5, command, **fields), batch(6, advance(6000)))

    assert early_ttl(machine, backlog) is None


def test_the_key_of_another_user_does_not_concern_root(machine):
    assert early_ttl(machine, behind(machine, put(b"app/more", lease=LEASE), APP), ROOT) == TTL_S


@pytest.mark.parametrize("caller", [OTHER, Caller("app", 0), Caller()], ids=["other keys", "old login", "no login"])
def test_a_forbidden_renewal_is_not_confirmed(machine, caller):
    assert early_ttl(machine, backlog_of(machine), caller) is None


def test_the_right_to_read_the_keys_of_a_lease_is_not_enough(machine):
    keys = {"key": b"app/", "range_end": b"app0", "permType": "READ"}
    apply(machine, Command(auth={"role_grant_permission": {"name": "others", "perm": keys}}), caller=ROOT)

    assert early_ttl(machine, backlog_of(machine), OTHER) is None


def test_a_missing_lease_is_reported_unless_the_backlog_might_grant_it(machine):
    grant = Command(lease_grant={"ID": MISSING, "TTL": 1})

    assert early_ttl(machine, backlog_of(machine), lease_id=MISSING) == 0
    assert early_ttl(machine, behind(machine, grant, APP), lease_id=MISSING) is None


def test_the_lease_of_a_key_with_a_ttl_is_uncertain(machine):
    apply(machine, Command(lease_grant={"ID": MISSING, "TTL": 60, "countsStops": True}), caller=APP)

    assert early_ttl(machine, backlog_of(machine), lease_id=MISSING) is None


@pytest.mark.parametrize(
    ("earlier", "will_apply"),
    [
        ({"sequence": 11}, True),
        ({"sequence": 10, "origin": 2}, True),
        ({"sequence": 11, "settled_below": 11}, False),
        ({"sequence": 1, "incarnation": 2}, False),
    ],
    ids=["overtaken", "of another member", "given up", "of a later start"],
)
@pytest.mark.parametrize("is_applied", [False, True])
def test_a_batch_that_the_state_machine_will_reject_gets_no_response(machine, earlier, will_apply, is_applied):
    entries = [batch(3, put(b"k"), **earlier), batch(4, RENEWAL, sequence=10, caller=APP)]
    machine.apply(entries[:is_applied])

    assert backlog_of(machine, *entries[is_applied:]).will_apply(machine.records, 10) == will_apply


def test_a_repetition_of_an_applied_batch_gets_no_response(machine):
    machine.apply([batch(3, RENEWAL, sequence=10, caller=APP)])

    assert not backlog_of(machine, batch(4, RENEWAL, sequence=10, caller=APP)).will_apply(machine.records, 10)


def test_a_renewal_behind_a_snapshot_that_is_not_installed_gets_no_response(machine):
    snapshot_index = machine.applied_index + 1
    backlog = Backlog(snapshot_index, OWN_PROPOSER)

    backlog.add(batch(snapshot_index + 1, RENEWAL, sequence=10, caller=APP))

    assert not backlog.will_apply(machine.records, 10)


def test_only_existing_commands_are_listed_as_harmless():
    assert set(COMMANDS) > rule.HARMLESS


def test_an_entry_that_ends_many_large_leases_pauses_between_them(machine):
    leases = range(100, 103)
    for lease in leases:
        keys = [put(b"%d/%d" % (lease, number), lease=lease) for number in range(500)]
        apply(machine, Command(lease_grant={"ID": lease, "TTL": 5}), *keys, caller=ROOT)
    entry = batch(machine.applied_index + 1, *(Command(lease_revoke={"ID": one}) for one in leases), caller=ROOT)

    assert len(list(machine.apply_in_steps([entry]))) == len(leases)
