"""Bugs in the rule for early responses to renewals. See `known_bugs`."""

from __future__ import annotations

from raftkv.node.lease_clock import LeaseClock
from raftkv.node.requests.early_renewals import EarlyRenewals
from raftkv.node.requests.proposals import Proposals
from raftkv.node.requests.waiting_grants import WaitingGrants
from raftkv.state.machine import backlog
from raftkv.state.machine.backlog import Backlog
from tests.sim.planting import Planter, bug, nothing


def _as_harmless(plant: Planter, kind: str) -> None:
    plant(backlog, "HARMLESS", backlog.HARMLESS | {kind})


@bug(0, tier=10, seed=0)
def early_renewal_ignores_a_revocation(plant: Planter) -> None:
    _as_harmless(plant, "lease_revoke")


@bug(0, tier=10, seed=0)
def early_renewal_ignores_the_release_of_a_lock(plant: Planter) -> None:
    _as_harmless(plant, "lock")


@bug(0, tier=10, seed=10)
def early_renewal_ignores_an_advance_of_the_clock(plant: Planter) -> None:
    _as_harmless(plant, "clock_advance")


@bug(0, tier=10, seed=0)
def early_renewal_ignores_a_lost_permission(plant: Planter) -> None:
    _as_harmless(plant, "auth")


@bug(0, tier=10, seed=0)
def early_renewal_ignores_a_grant(plant: Planter) -> None:
    _as_harmless(plant, "lease_grant")


@bug(0, tier=10, seed=11)
def early_renewal_ignores_the_key_of_another_user(plant: Planter) -> None:
    plant(backlog._Attachments, "has_other_user", nothing)


@bug(0, tier=10, seed=2)
def early_renewal_checks_no_permission_in_the_state(plant: Planter) -> None:
    plant(backlog, "check_lease", nothing)


@bug(0, tier=10, seed=0)
def backlog_forgets_entries_that_are_not_applied(plant: Planter) -> None:
    applied = Backlog.applied
    plant(Backlog, "applied", lambda self, _index: applied(self, self.index))


@bug(0, tier=10, seed=531, is_rare=True)
def early_renewal_ignores_a_snapshot_that_waits(plant: Planter) -> None:
    will_apply = Backlog.will_apply

    def without_snapshots(self: Backlog, records, sequence: int) -> bool:
        self._applied_index = 0
        return will_apply(self, records, sequence)

    plant(Backlog, "will_apply", without_snapshots)


@bug(0, tier=10, seed=0)
def renewals_wait_for_the_backlog(plant: Planter) -> None:
    plant(EarlyRenewals, "tick", nothing)


@bug(0, tier=10, seed=0)
def an_uncertain_lease_holds_up_the_others_of_its_user(plant: Planter) -> None:
    original = Backlog.response

    def response(self: Backlog, store, records, caller, lease_id):
        is_any_uncertain = any(original(self, store, records, caller, one) is None for one in self._ended._indexes)
        return None if is_any_uncertain else original(self, store, records, caller, lease_id)

    plant(Backlog, "response", response)


@bug(0, tier=10, seed=3)
def a_committed_batch_is_proposed_again(plant: Planter) -> None:
    plant(Proposals, "missing_from", lambda self, _entries: list(self.unresolved()))


@bug(0, tier=10, seed=2)
def the_clock_waits_for_the_backlog(plant: Planter) -> None:
    plant(LeaseClock, "_may_run_ahead", False)


@bug(0, tier=10, seed=2)
def renewals_in_the_backlog_do_not_count(plant: Planter) -> None:
    plant(Backlog, "_add_renewal", nothing)


@bug(0, tier=10, seed=2)
def a_lease_ends_while_its_grant_waits(plant: Planter) -> None:
    plant(WaitingGrants, "tick", nothing)
