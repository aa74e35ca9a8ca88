"""Lets txns pass without a turn while they keep avoiding a branch with a long range.

A look can predict the branch of a txn, but an earlier write can still change it: of many that compare and swap one key,
only the first succeeds. So each user has a *window* for each shape of txn, which is the number that may be in flight on
the strength of a prediction. It opens with the first prediction that comes true, grows with each further one, and closes
with the first that fails. A burst therefore gets about as many txns into the log as have just been cheap together.

Source: slow start (RFC 5681), and the validation of an unused window (RFC 7661).
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from raftkv.pb import rpc_pb2
from raftkv.state.machine.write_cost import Prediction

WINDOW_MAX: Final = 128
IDLE_S: Final = 1.0
"""A window closes if no prediction has come true for once or twice this time."""


@dataclass(slots=True)
class _Window:
    size: int = 0
    used: int = 0
    peak: int = 0
    is_idle: bool = False


@dataclass(slots=True)
class Predictions:
    """The predicted txns of one submission.

    Attributes:
        cost: that of the whole submission, if they come true.
        windows: those in which the txns have their places, if they have any.
    """

    user: str
    by_position: Mapping[int, Prediction]
    cost: float
    windows: Sequence[_Window] = ()


class BranchWindows:
    """The open windows of one node. A look may call `is_open` on any thread.

    Attributes:
        has_room_again: whether `admit` might now accept what it has refused. The caller resets it.
    """

    def __init__(self) -> None:
        self.has_room_again = False
        self._windows: dict[tuple[str, Hashable], _Window] = {}
        self._swept_at = 0.0

    def __bool__(self) -> bool:
        return bool(self._windows)

    def is_open(self, user: str, prediction: Prediction) -> bool:
        return (user, prediction.shape) in self._windows

    def admit(self, predictions: Predictions) -> bool:
        """Give each txn a place in its window, or none of them. Returns whether they have one."""
        windows: list[_Window] = []
        for prediction in predictions.by_position.values():
            window = self._windows.get((predictions.user, prediction.shape))
            if window is None or window.used >= window.size:
                _leave(windows)
                return False
            window.used += 1
            windows.append(window)
        for window in windows:
            window.peak = max(window.peak, window.used)
        predictions.windows = windows
        return True

    def learn(self, predictions: Predictions, answers: Sequence[Any]) -> None:
        """Compare the responses to a submission with its predictions, whether or not it was admitted."""
        self.cancel(predictions)
        for position, prediction in predictions.by_position.items():
            answer, name = answers[position], (predictions.user, prediction.shape)
            if type(answer) is not rpc_pb2.TxnResponse or answer.succeeded != prediction.succeeds:
                self._windows.pop(name, None)
                continue
            window = self._windows.setdefault(name, _Window())
            window.size = min(window.size + 1, 2 * window.peak or 1, WINDOW_MAX)
            window.is_idle, self.has_room_again = False, True

    def cancel(self, predictions: Predictions) -> None:
        """Free the places of a submission, if it still has any."""
        _leave(predictions.windows)
        predictions.windows = ()

    def tick(self, now_s: float) -> None:
        if now_s < self._swept_at + IDLE_S:
            return
        self._swept_at = now_s
        self._windows = {name: window for name, window in self._windows.items() if not window.is_idle}
        for window in self._windows.values():
            window.is_idle = True


def _leave(windows: Sequence[_Window]) -> None:
    for window in windows:
        window.used -= 1
