"""Granting, renewing, revoking and expiring leases, entry by entry.

`left` returns a lease's TimeToLive response.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import lmdb
import pytest

from raftkv.errors import FailedPrecondition, NotFound
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.replicated_limits import KEYS_DELETED_MAX, LEAD_MAX_MS, LEASES_ENDED_MAX
from tests.state.lease.support import grant, ids, keys, left, one, pass_time, renew, revoke
from tests.state.machine.support import all_key_values, apply, crash_and_reopen, delete, open_machine, put, txn

END_MS = 10_000 + LEAD_MAX_MS
"""The deadline of a lease of ten seconds that was granted at 0."""


# Grant, renew, revoke


def test_granting_an_existing_lease_is_refused(machine: StateMachine) -> None:
    granted = one(machine, grant(7, 10))

    assert (granted.ID, granted.TTL, granted.header.revision) == (7, 10, 1)
    refused = one(machine, grant(7, 20))
    assert isinstance(refused, FailedPrecondition)
    assert refused.message == "etcdserver: lease already exists"
    assert left(machine, 7).grantedTTL == 10


@pytest.mark.parametrize("lease", [1, -1, 2**63 - 1, -(2**63)])
def test_any_lease_id_except_0_can_be_granted(machine: StateMachine, lease: int) -> None:
    apply(machine, grant(lease), put(b"k", lease=lease))

    assert (ids(machine), keys(machine, lease)) == ([lease], [b"k"])
    one(machine, revoke(lease))
    assert (ids(machine), all_key_values(machine)) == ([], {})


def test_a_lease_expires_at_its_deadline(machine: StateMachine) -> None:
    apply(machine, grant(7, 10), put(b"k", lease=7))

    pass_time(machine, END_MS - 1)
    assert all_key_values(machine) == {b"k": b"v"}
    pass_time(machine, END_MS)

    assert (ids(machine), all_key_values(machine), machine.revision) == ([], {}, 3)


def test_renewing_a_lease_restarts_its_ttl(machine: StateMachine) -> None:
    apply(machine, grant(7, 10))
    pass_time(machine, 9000)

    assert one(machine, renew(7)).TTL == 10

    pass_time(machine, 9000 + END_MS - 1)
    assert ids(machine) == [7]
    pass_time(machine, 9000 + END_MS)
    assert ids(machine) == []


def test_renewing_an_unknown_lease_returns_ttl_0(machine: StateMachine) -> None:
    answer = one(machine, renew(99))

    assert (answer.ID, answer.TTL) == (99, 0)


def test_revoking_a_lease_deletes_its_keys_in_one_revision(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"b", lease=7), put(b"a", lease=7), put(b"c"))
    before = machine.revision

    answer = one(machine, revoke(7))

    assert answer.header.revision == machine.revision == before + 1
    assert all_key_values(machine) == {b"c": b"v"}
    assert all_key_values(machine, before) == {b"a": b"v", b"b": b"v", b"c": b"v"}


def test_revoking_a_lease_without_keys_makes_no_revision(machine: StateMachine) -> None:
    apply(machine, grant(7))

    assert one(machine, revoke(7)).header.revision == 1


def test_revoking_an_unknown_lease_is_an_error(machine: StateMachine) -> None:
    refused = one(machine, revoke(7))

    assert isinstance(refused, NotFound)
    assert refused.message == "etcdserver: requested lease not found"


# Keys


def test_a_put_without_a_lease_detaches_the_key(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"k", lease=7), put(b"k"))

    assert keys(machine, 7) == []
    one(machine, revoke(7))
    assert all_key_values(machine) == {b"k": b"v"}


def test_a_put_can_move_a_key_to_another_lease(machine: StateMachine) -> None:
    apply(machine, grant(7), grant(8), put(b"k", lease=7), put(b"k", lease=8), put(b"k", lease=8))

    assert (keys(machine, 7), keys(machine, 8)) == ([], [b"k"])


def test_a_put_can_keep_the_lease_of_its_key(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"k", lease=7), put(b"k", b"2", ignore_lease=True))

    assert keys(machine, 7) == [b"k"]


def test_deleting_a_key_detaches_it_from_its_lease(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"a", lease=7), put(b"b", lease=7), delete(b"a"), put(b"a"))

    assert keys(machine, 7) == [b"b"]
    one(machine, revoke(7))
    assert all_key_values(machine) == {b"a": b"v"}


def test_puts_and_deletes_in_a_txn_change_leases_as_alone(machine: StateMachine) -> None:
    apply(machine, grant(7), grant(8), put(b"a", lease=7), put(b"b", lease=7), put(b"c", lease=7))

    one(
        machine,
        txn(
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"a", lease=8)),
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"b")),
            rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"c")),
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"d", lease=7)),
        ),
    )

    assert (keys(machine, 7), keys(machine, 8)) == ([b"d"], [b"a"])


def test_a_put_with_an_unknown_lease_changes_nothing(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"k", lease=7))

    answers = apply(
        machine,
        put(b"k", b"2", lease=8),
        txn(
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"x")),
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", lease=8)),
        ),
    )

    assert all(isinstance(answer, NotFound) for answer in answers)
    assert (all_key_values(machine), keys(machine, 7)) == ({b"k": b"v"}, [b"k"])


def test_the_longest_key_can_have_a_lease(machine: StateMachine) -> None:
    apply(machine, grant(7), put(b"k" * 511, lease=7))

    assert keys(machine, 7) == [b"k" * 511]


# Time


def test_a_clock_entry_of_another_term_is_ignored(machine: StateMachine) -> None:
    apply(machine, grant(7))

    pass_time(machine, END_MS, term=1, entry_term=2)

    assert (machine.clock.clock_ms, ids(machine)) == (0, [7])


def test_the_lease_clock_never_goes_back(machine: StateMachine) -> None:
    pass_time(machine, 5000)
    pass_time(machine, 4000)

    assert machine.clock.clock_ms == 5000


def test_leases_expire_in_order_of_their_deadlines(machine: StateMachine) -> None:
    apply(machine, grant(9, 2), grant(3, 2), grant(5, 1), put(b"c", lease=9), put(b"b", lease=3), put(b"a", lease=5))
    before = machine.revision

    pass_time(machine, 60_000)

    assert machine.revision == before + 3
    assert list(all_key_values(machine, before + 1)) == [b"b", b"c"]
    assert list(all_key_values(machine, before + 2)) == [b"c"]


def test_the_remaining_ttl_is_in_whole_seconds(machine: StateMachine) -> None:
    apply(machine, grant(7, 10))
    told = []
    for now_ms in (0, 1, 1000, 9999, 10_000, END_MS - 1):
        pass_time(machine, now_ms)
        told.append(left(machine, 7).TTL)

    assert told == [10, 9, 9, 0, 0, 0]
    pass_time(machine, END_MS)
    assert left(machine, 7) == rpc.LeaseTimeToLiveResponse(header={"revision": 1}, ID=7, TTL=-1)


def test_leases_and_their_clock_survive_a_restart_and_a_snapshot(tmp_path: Path) -> None:
    machine = open_machine(tmp_path / "one")
    apply(machine, grant(7), grant(8, 20), put(b"a", lease=7), put(b"b", lease=8))
    pass_time(machine, 3000)
    machine.commit()
    apply(machine, revoke(8))

    machine = crash_and_reopen(machine, tmp_path / "one")
    assert (ids(machine), machine.clock.clock_ms, keys(machine, 8)) == ([7, 8], 3000, [b"b"])

    meta = machine.prepare_snapshot()(tmp_path / "snapshot")
    other = open_machine(tmp_path / "other")
    apply(other, grant(70), put(b"x", lease=70))
    other.apply([])
    other.install(tmp_path / "snapshot", meta)
    for one_of_two in (machine, other):
        pass_time(one_of_two, END_MS)
        assert (ids(one_of_two), all_key_values(one_of_two)) == ([8], {b"b": b"v"})
    machine.close()
    other.close()


@pytest.mark.long
def test_leases_are_correct_after_the_database_map_had_to_grow(tmp_path: Path) -> None:
    """Uncommitted entries are applied again from the start, including those of leases."""
    small, large = (open_machine(tmp_path / name, map_bytes=size) for name, size in (("s", 1 << 20), ("l", 1 << 26)))
    for machine in (small, large):
        for lease in range(1, 301):
            apply(
                machine,
                grant(lease, lease),
                *(put(b"%d/%d" % (lease, number), bytes(100), lease=lease) for number in range(40)),
            )
            pass_time(machine, lease * 400)
    assert (tmp_path / "s" / DATA_FILE).stat().st_size > 1 << 20, "it never filled up"
    assert (ids(small), small.clock, small.hash_kv()) == (ids(large), large.clock, large.hash_kv())
    assert [keys(small, lease) for lease in ids(small)] == [keys(large, lease) for lease in ids(large)]
    for machine in (small, large):
        machine.close()
    open_machine(tmp_path / "s").close()  # Opening checks the hashes.


# Many leases


def test_one_clock_entry_expires_a_bounded_number_of_leases(machine: StateMachine) -> None:
    count = 2 * LEASES_ENDED_MAX + 1
    apply(machine, *(grant(number, 10) for number in range(1, count + 1)))

    remaining = []
    while ids(machine):
        pass_time(machine, END_MS)
        remaining.append(len(ids(machine)))

    assert remaining == [LEASES_ENDED_MAX + 1, 1, 0]


def test_one_clock_entry_deletes_a_bounded_number_of_keys(machine: StateMachine) -> None:
    for lease in (1, 2, 3):
        many = [put(b"%d/%05d" % (lease, number), b"", lease=lease) for number in range(KEYS_DELETED_MAX // 2 + 1)]
        apply(machine, grant(lease, 10), *many)

    pass_time(machine, END_MS)
    assert ids(machine) == [3]
    pass_time(machine, END_MS)
    assert ids(machine) == []


@pytest.mark.long
def test_expiring_a_lease_does_not_scan_all_leases(machine: StateMachine) -> None:
    """Expiring or renewing a lease takes as many steps in LMDB as with a single lease."""
    apply(machine, grant(1, 10), grant(2, 11))
    pass_time(machine, 1)
    machine._store.leases.known.clear()  # As the many grants below do.
    few = [steps(lambda: one(machine, renew(2))), steps(lambda: pass_time(machine, END_MS))]
    now_ms = machine.clock.clock_ms
    for start in range(0, 100_000, 5_000):
        apply(machine, *(grant(number, 100) for number in range(start + 10, start + 5_010)))
    apply(machine, grant(1, 10))

    many = [steps(lambda: one(machine, renew(2))), steps(lambda: pass_time(machine, now_ms + END_MS))]

    assert len(ids(machine)) == 100_001
    assert many == few
    assert 0 < max(many) < 40


def steps(work: Callable[[], object]) -> int:
    """The number of LMDB cursor operations of a call."""
    count = 0

    def look(_frame: object, event: str, function: object) -> None:
        nonlocal count
        if event == "c_call" and isinstance(getattr(function, "__self__", None), lmdb.Cursor):
            count += 1

    sys.setprofile(look)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count


def test_the_list_of_leases_is_complete_after_a_revocation(machine: StateMachine) -> None:
    for lease in (1, 2, 3):
        one(machine, grant(lease, 10 * lease))

    one(machine, revoke(2))

    assert ids(machine) == [1, 3]
