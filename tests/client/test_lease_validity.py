"""The time for which the owner of a lease may rely on it, with a clock that the test moves."""

from __future__ import annotations

import pytest

from raftkv import LeaseLost
from raftkv.client.coordination.lease_validity import RENEWALS_PER_TTL, LeaseValidity


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def validity(clock: Clock) -> LeaseValidity:
    """A lease of 9 s that was requested a second ago."""
    return LeaseValidity(0xABC, 9, sent_at=clock.now - 1, clock=clock)


def test_the_validity_of_a_lease_counts_from_when_the_grant_was_sent(validity: LeaseValidity, clock: Clock) -> None:
    assert validity.remaining() == 8
    clock.now += 7.9
    assert not validity.is_over
    clock.now += 0.1
    assert validity.is_lost
    assert validity.remaining() == 0


def test_the_validity_of_a_renewed_lease_counts_from_when_the_renewal_was_sent(
    validity: LeaseValidity, clock: Clock
) -> None:
    clock.now += 5
    validity.renewed(9, sent_at=clock.now - 2)

    assert validity.remaining() == 7


@pytest.mark.long
def test_a_late_response_to_a_renewal_does_not_shorten_a_lease(validity: LeaseValidity, clock: Clock) -> None:
    validity.renewed(9, sent_at=clock.now)
    validity.renewed(9, sent_at=clock.now - 1)

    assert validity.remaining() == 9


def test_a_lost_lease_stays_lost_after_a_late_renewal(validity: LeaseValidity, clock: Clock) -> None:
    sent_at = clock.now + 7
    clock.now += 8
    validity.renewed(9, sent_at=sent_at)

    assert validity.is_lost
    assert validity.remaining() == 0


def test_a_lease_survives_some_failed_renewals(validity: LeaseValidity, clock: Clock) -> None:
    assert validity.renew_in() == 9 / RENEWALS_PER_TTL - 1
    clock.now += 5
    assert validity.renew_in() == 0


def test_listeners_of_a_lease_are_called_once_when_it_ends(validity: LeaseValidity) -> None:
    told: list[str] = []
    validity.listen(lambda: told.append("early"))
    assert told == []

    validity.end("revoked", is_lost=False)
    validity.listen(lambda: told.append("late"))

    assert told == ["early", "late"]
    assert not validity.is_lost


def test_the_error_for_a_lost_lease_names_it_and_the_reason(validity: LeaseValidity, clock: Clock) -> None:
    validity.require()
    clock.now += 100

    with pytest.raises(
        LeaseLost, match="lease 0000000000000abc is gone: no renewal was confirmed within its TTL of 9 s"
    ):
        validity.require()


def test_a_lease_is_not_valid_in_a_forked_child(validity: LeaseValidity) -> None:
    told: list[str] = []
    validity.listen(lambda: told.append("its threads are gone"))
    validity.abandon("it is the parent's")

    with pytest.raises(LeaseLost, match="the parent's"):
        validity.require()
    assert told == []
