"""Estimates the cost of the writes that wait for their `turns`, in one bounded job of the state machine."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from raftkv.node.requests.branch_windows import BranchWindows, Predictions
from raftkv.state.machine.write_cost import Estimator, Prediction, Reach
from raftkv.state.mvcc.store import Store

Estimate = tuple[float, Predictions | None]
"""The cost of a write with both branches of its txns, and what it would cost with only the predicted ones."""


@dataclass(frozen=True, slots=True)
class Look:
    """One look at the store. After a short one, an infinite cost means only: not known to be cheap.

    Attributes:
        cheap_cost: the branch of a txn below this cost needs no prediction.
        each_max: the look at one command stops at this cost.
        all_max: the whole look stops at this cost.
    """

    estimator: Estimator
    windows: BranchWindows
    is_short: bool
    cheap_cost: int
    each_max: int
    all_max: int

    def estimates(self, writes: Sequence[tuple[str, Mapping[int, Reach]]], store: Store) -> list[Estimate]:
        """Estimate the first writes, given their users and the reaches of their commands by position."""
        estimates = []
        self.estimator.begin(is_short=self.is_short)
        for user, reaches in writes:
            estimates.append(self._of_write(store, user, reaches))
            if self.estimator.spent >= self.all_max:
                break
        return estimates

    def _of_write(self, store: Store, user: str, reaches: Mapping[int, Reach]) -> Estimate:
        total, predicted_total, predictions = 0.0, 0.0, {}
        for position, reach in reaches.items():
            cost, prediction = self._of_command(store, user, reach)
            total += cost
            predicted_total += cost if prediction is None else prediction.cost
            if prediction is not None:
                predictions[position] = prediction
            if predicted_total >= self.all_max or (cost == math.inf and self.estimator.spent >= 2 * self.all_max):
                return math.inf, None
        predicted = Predictions(user, predictions, predicted_total) if predictions else None
        return total if total < self.all_max else math.inf, predicted

    def _of_command(self, store: Store, user: str, reach: Reach) -> tuple[float, Prediction | None]:
        estimator, cheap_cost = self.estimator, self.cheap_cost
        if not self.windows:
            cost = estimator.cost(store, reach, self.each_max)
            return cost, estimator.predict(store, reach, cheap_cost) if cost >= cheap_cost else None
        prediction = estimator.predict(store, reach, cheap_cost)
        is_known = prediction is not None and self.windows.is_open(user, prediction)
        cost = math.inf if is_known else estimator.cost(store, reach, self.each_max)
        return cost, prediction if cost >= cheap_cost else None
