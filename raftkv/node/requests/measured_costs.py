"""Charges txns their measured cost instead of their estimate, while they keep ending sooner than that.

An estimate is an upper bound, in keys read (`raftkv.state.machine.write_cost`). It comes with the *shape* of a txn: the
branches that it would take now, and their cost (`seen_cost`). But an earlier write can still change that: of many that
compare and swap one key, only the first succeeds. So each user has a *window* for each shape, which is the number of
txns that may be in flight at the measured cost. It opens with the first txn whose CPU time and response fit its shape,
grows with each further one, and closes with the first that costs much more. A burst therefore gets about as many txns
into the log as have just been cheap together.

Source: slow start (RFC 5681), and the validation of an unused window (RFC 7661).
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.state.machine import Answer
from raftkv.state.machine.write_cost import BYTES_PER_KEY, Shape
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.system.memory_budget import SMALL_BYTES

WINDOW_MAX: Final = 128
IDLE_S: Final = 1.0
"""A window closes if no txn has fitted its shape for once or twice this time."""
COST_PER_S: Final = 1e6
SURPRISE_FACTOR: Final = 4
"""A txn closes its window if it costs so many times more than a cheap write and its shape together. Less can be noise."""
SMOOTHING: Final = 1 / 4


@dataclass(slots=True)
class _Window:
    cost: float
    """The moving average of the measured costs."""
    size: int = 0
    used: int = 0
    peak: int = 0
    is_idle: bool = False


@dataclass(slots=True)
class Shapes:
    """The txns of one submission (the commands of one caller) that might end sooner than their estimate.

    Attributes:
        other_cost: the estimate of its other commands.
        windows: those in which the txns have a slot, if they have any.
    """

    user: str
    by_position: Mapping[int, Shape]
    other_cost: float
    windows: Sequence[_Window] = ()


class MeasuredCosts:
    """The open windows of one node. An estimate may call `is_open` on any thread.

    A write below `cheap_cost` counts as cheap. `turn_cost` is the most that `cost_scheduler` lets into the log at a
    time.

    Attributes:
        has_room_again: whether `admit` might now accept what it has refused. The caller resets it.
    """

    def __init__(self, cheap_cost: float, turn_cost: float) -> None:
        self.has_room_again = False
        self._cheap_cost = cheap_cost
        self._turn_cost = turn_cost
        self._windows: dict[tuple[str, Hashable], _Window] = {}
        self._swept_at = 0.0

    def __bool__(self) -> bool:
        return bool(self._windows)

    def is_open(self, user: str, shape: Shape) -> bool:
        return (user, shape.name) in self._windows

    def admit(self, shapes: Shapes) -> float | None:
        """Give each txn a slot in its window, and return the cost of the submission; or give none a slot."""
        windows: list[_Window] = []
        cost = shapes.other_cost
        for shape in shapes.by_position.values():
            window = self._windows.get((shapes.user, shape.name))
            if window is None or window.used >= window.size:
                _leave(windows)
                return None
            window.used += 1
            windows.append(window)
            # The estimate sees a range grow before a clock does. The memory for a response depends on this.
            cost += max(window.cost, shape.seen_cost)
        if cost > self._turn_cost:  # Its commands must be separated.
            _leave(windows)
            return None
        for window in windows:
            window.peak = max(window.peak, window.used)
        shapes.windows = windows
        return cost

    def learn(self, shapes: Shapes, answers: Sequence[Answer], cpu_s: Sequence[float]) -> None:
        """Take the response and the CPU time of each command of a submission, whether or not it was admitted."""
        self.cancel(shapes)
        for position, shape in shapes.by_position.items():
            name, cost = (shapes.user, shape.name), cpu_s[position] * COST_PER_S
            had_memory = _size_of(answers[position]) <= SMALL_BYTES + BYTES_PER_KEY * shape.seen_cost
            if not had_memory or cost > SURPRISE_FACTOR * (self._cheap_cost + shape.seen_cost):
                self._windows.pop(name, None)
                continue
            window = self._windows.setdefault(name, _Window(cost))
            window.cost += SMOOTHING * (cost - window.cost)
            window.size = min(window.size + 1, 2 * window.peak or 1, WINDOW_MAX)
            window.is_idle = False
            self.has_room_again = True

    def cancel(self, shapes: Shapes) -> None:
        """Free the slots of a submission, if it still has any."""
        _leave(shapes.windows)
        shapes.windows = ()

    def tick(self, now_s: float) -> None:
        if now_s < self._swept_at + IDLE_S:
            return
        self._swept_at = now_s
        self._windows = {name: window for name, window in self._windows.items() if not window.is_idle}
        for window in self._windows.values():
            window.is_idle = True


def _size_of(answer: Answer) -> int:
    if isinstance(answer, LargeResponse):
        return sum(map(len, answer.parts))
    return answer.ByteSize() if isinstance(answer, rpc_pb2.TxnResponse) else 0


def _leave(windows: Sequence[_Window]) -> None:
    for window in windows:
        window.used -= 1
