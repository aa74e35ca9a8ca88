"""Estimates the cost of the writes that wait in the `cost_scheduler`, in one bounded job of the state machine.

A cost is measured in keys read. `raftkv.state.machine.write_cost` defines it, the *read set* of a command (what it
might read), and the *shape* of a txn (where it would end now). Txns of a known shape can count with their measured
cost, up to the size of their *window* (`measured_costs`).

An estimate reads only what the caller has a permission for, because the write's wait in the scheduler would reveal the
rest. Any other write will be refused, so it counts as cheap, and delays no others.
"""

from __future__ import annotations

import math
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftkv.errors import RequestError
from raftkv.node.requests.measured_costs import MeasuredCosts, Shapes
from raftkv.node.requests.write_queue import Submission
from raftkv.pb import store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.auth import UserTable
from raftkv.state.auth.authorization import check_command, check_txn
from raftkv.state.auth.key_set import KeySet
from raftkv.state.machine import StateMachine
from raftkv.state.machine.users import lease_is_in
from raftkv.state.machine.write_cost import Estimator, ReadSet, Shape
from raftkv.state.mvcc.store import Store

REFUSAL_COST: Final = 1

Writes = Sequence[tuple[Submission, Mapping[int, ReadSet]]]
"""Each write, and the read sets of its commands by position."""
Estimate = tuple[float, Shapes | None]
"""The cost of a write at most, and those of its txns that might end much sooner."""


@dataclass(frozen=True, slots=True)
class EstimateJob:
    """One job that reads the store. After a short one, which has low limits, an infinite cost means only: not known to
    be cheap.

    Attributes:
        cheap_cost: a txn below this cost needs no window.
        each_max: the estimate of one command stops at this cost.
        all_max: the whole job stops at this cost.
    """

    estimator: Estimator
    windows: MeasuredCosts
    is_short: bool
    cheap_cost: int
    each_max: int
    all_max: int

    def estimates(self, writes: Writes, machine: StateMachine) -> list[Estimate]:
        """Estimate the first writes."""
        return machine.inspect(partial(self._of_writes, machine.records.users, writes))

    def _of_writes(self, users: UserTable, writes: Writes, store: Store) -> list[Estimate]:
        estimates = []
        self.estimator.begin(is_short=self.is_short)
        for submission, read_sets in writes:
            refused = _refused(store, users, submission, read_sets) if users.is_on else ()
            estimates.append(self._of_write(store, submission.caller.user, read_sets, refused))
            if self.estimator.spent >= self.all_max:
                break
        return estimates

    def _of_write(self, store: Store, user: str, read_sets: Mapping[int, ReadSet], refused: Container[int]) -> Estimate:
        total = other_total = seen_total = 0.0
        shapes = {}
        for position, read_set in read_sets.items():
            cost, shape = (REFUSAL_COST, None) if position in refused else self._of_command(store, user, read_set)
            total += cost
            if shape is None:
                other_total += cost
            else:
                seen_total += shape.seen_cost
                shapes[position] = shape
            is_too_long = cost == math.inf and self.estimator.spent >= 2 * self.all_max
            if is_too_long or other_total + seen_total >= self.all_max:
                return math.inf, None
        return total if total < self.all_max else math.inf, Shapes(user, shapes, other_total) if shapes else None

    def _of_command(self, store: Store, user: str, read_set: ReadSet) -> tuple[float, Shape | None]:
        estimator, limit = self.estimator, self.each_max
        shape = estimator.shape(store, read_set, limit) if self.windows else None
        if shape is not None and self.windows.is_open(user, shape):
            return math.inf, shape
        cost = estimator.cost(store, read_set, limit)
        if cost < self.cheap_cost:
            return cost, None
        if not self.windows:
            shape = estimator.shape(store, read_set, limit)
        return cost, shape if shape is not None and 2 * shape.seen_cost < cost else None


def _refused(store: Store, users: UserTable, submission: Submission, read_sets: Mapping[int, ReadSet]) -> set[int]:
    """Return the positions of the commands that the state machine would refuse now, for lack of a permission."""

    def has_lease(lease_id: int, keys: KeySet) -> bool:
        """A lease that cannot be read counts as permitted. The estimate does not read it then, either."""
        return not store.leases.is_readable or lease_is_in(store, lease_id, keys)

    caller, refused = submission.caller, set()
    commands: Sequence[store_pb2.Command] = ()
    for position, read_set in read_sets.items():
        try:
            if isinstance(read_set, Txn):
                check_txn(users.rights_of(caller), read_set, has_lease)
            else:
                commands = commands or store_pb2.BatchRequest.FromString(submission.commands).commands
                check_command(users, caller, commands[position], has_lease)
        except RequestError:
            refused.add(position)
    return refused
