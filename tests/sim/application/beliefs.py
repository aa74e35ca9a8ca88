"""Checks that no lease expires while its client relies on it. Only the simulator sees both sides at one moment."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch
from weakref import WeakValueDictionary

from raftkv.client.coordination.lease_validity import LeaseValidity
from raftkv.state.mvcc.leases import Leases
from tests.application.coordination import BELIEF_RULE
from tests.application.history import require


@contextmanager
def checked_beliefs() -> Iterator[None]:
    """Cover all leases of the block, also those of locks, workers and schedules."""
    beliefs: WeakValueDictionary[int, LeaseValidity] = WeakValueDictionary()
    early: list[str] = []
    create, next_due = LeaseValidity.__init__, Leases.next_due

    def create_and_note(validity: LeaseValidity, *arguments, **options) -> None:
        create(validity, *arguments, **options)
        beliefs[validity.lease_id] = validity

    def checked_next_due(leases: Leases):
        lease = next_due(leases)
        validity = lease and beliefs.get(lease.id)
        if validity and validity.expires_in() > 0 and not validity.is_over:
            early.append(f"lease {lease.id:x} has expired {validity.expires_in():.3f} s early")
        return lease

    with patch.object(LeaseValidity, "__init__", create_and_note), patch.object(Leases, "next_due", checked_next_due):
        yield
    require(not early, BELIEF_RULE, *early[:1])
