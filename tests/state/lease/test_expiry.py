"""Leases of keys with a TTL also end by the wall clock.

These are the leases of `put(…, ttl=…)`, which nobody renews. A *stop* is a time in which no member runs. An *advance*
is a log entry that moves the replicated clock of leases forward. `batch` builds a log entry from commands, and `apply`
applies commands as the next one. `left` returns a lease's TimeToLive response.
"""

from __future__ import annotations

import pytest

from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine
from raftkv.state.replicated_limits import LEAD_MAX_MS, LEASES_ENDED_MAX
from tests.state.lease.support import (
    HOUR_MS,
    NOON_MS,
    advance,
    batch_of_term,
    grant,
    grant_at,
    ids,
    left,
    renew,
    revoke,
)
from tests.state.machine.support import all_key_values, apply, batch, put


def read_clock(machine: StateMachine, wall_ms: int, *, term: int, now_ms: int = 0) -> None:
    """Apply an advance with the wall-clock time of the leader of a term."""
    command = advance(now_ms, term=term)
    command.clock_advance.wall_ms = wall_ms
    machine.apply([batch_of_term(batch(machine.applied_index + 1, command, origin=0, incarnation=0, sequence=0), term)])


def test_a_stop_counts_for_keys_with_a_ttl_and_not_for_other_leases(machine: StateMachine) -> None:
    apply(machine, grant_at(NOON_MS, 7), grant_at(NOON_MS, 8, 7200), grant(9, 60), put(b"k", lease=7))

    read_clock(machine, NOON_MS + HOUR_MS, term=2)

    assert not all_key_values(machine)
    assert {lease: left(machine, lease).TTL for lease in ids(machine)} == {8: 3600, 9: 60}


def test_a_lease_does_not_end_before_its_expiry_time(machine: StateMachine) -> None:
    apply(machine, grant_at(NOON_MS, -7))

    read_clock(machine, NOON_MS + 60_000 + LEAD_MAX_MS - 1, term=2)
    assert ids(machine) == [-7]
    read_clock(machine, NOON_MS + 60_000 + LEAD_MAX_MS, term=2)
    assert ids(machine) == []


def test_a_wall_clock_that_is_set_back_delays_nothing(machine: StateMachine) -> None:
    apply(machine, grant_at(NOON_MS, 7))

    read_clock(machine, NOON_MS - HOUR_MS, term=1, now_ms=60_000 + LEAD_MAX_MS)

    assert (ids(machine), machine.clock.next_expiry_ms, machine.clock.wall_ms) == ([], None, 0)


def test_a_follower_whose_clock_is_behind_shortens_no_ttl(machine: StateMachine) -> None:
    for lease in (7, 8):
        apply(machine, grant_at(NOON_MS - HOUR_MS, lease))
        read_clock(machine, NOON_MS, term=1)

    assert [left(machine, lease).TTL for lease in (7, 8)] == [60, 60]


@pytest.mark.parametrize("commands", [[renew(7)], [revoke(7), grant(7)]], ids=["renewed", "granted again"])
def test_a_lease_with_an_owner_has_no_expiry_time(machine: StateMachine, commands: list[store_pb2.Command]) -> None:
    apply(machine, grant_at(NOON_MS, 7), grant_at(NOON_MS, 8), *commands)

    read_clock(machine, NOON_MS + HOUR_MS, term=2)

    assert ids(machine) == [7]


def test_many_expired_leases_end_in_several_entries(machine: StateMachine) -> None:
    apply(machine, *(grant_at(NOON_MS, 1 + number) for number in range(LEASES_ENDED_MAX + 1)))

    for remaining in (1, 0):
        assert machine.clock.is_behind(NOON_MS + HOUR_MS)
        read_clock(machine, NOON_MS + HOUR_MS, term=2)
        assert len(ids(machine)) == remaining

    assert not machine.clock.is_behind(NOON_MS + HOUR_MS)
