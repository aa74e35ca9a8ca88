"""The signals that end long commands, such as `raftkv lock` and `raftkv elect`."""

from __future__ import annotations

import math
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from raftkv.system.platforms import OTHER_ENDING_SIGNALS

SIGNALS = (signal.SIGINT, signal.SIGTERM)
DEFAULT_TTL_S = 60
"""TTL of the lease, in seconds, if the user gives no positive TTL. etcd's client has the same default."""

AGAIN_S = 1.0
"""After a signal, further signals are ignored for this long. The time must be short: Python sometimes drops an
exception that a signal handler raises during garbage collection, and the user then has to send the signal again.
"""


class Interrupted(BaseException):
    """A signal has arrived. `except Exception` does not catch this."""


def ending_signals() -> list[int]:
    """Return `SIGNALS`, and those such as SIGHUP if they would end this process. `nohup` has them ignored."""
    others = [number for number in OTHER_ENDING_SIGNALS if signal.getsignal(number) is signal.SIG_DFL]
    return [*SIGNALS, *others]


@contextmanager
def interruptible(numbers: Sequence[int] = SIGNALS) -> Iterator[None]:
    """Raise `Interrupted` on these signals. A second signal interrupts the cleanup only after `AGAIN_S`."""
    raised = -math.inf

    def interrupt(_number: int, _frame: Any) -> None:
        nonlocal raised
        if time.monotonic() - raised >= AGAIN_S:
            raised = time.monotonic()
            raise Interrupted

    with handled_by(interrupt, numbers):
        yield


@contextmanager
def stopping_gracefully(stop: Callable[[], object]) -> Iterator[None]:
    """Call `stop` at the first signal that would end this process, let the block finish, and raise KeyboardInterrupt.
    Another signal after `AGAIN_S` ends the process at once.
    """
    first_at = math.inf

    def handle(number: int, _frame: Any) -> None:
        nonlocal first_at
        if first_at == math.inf:
            first_at = time.monotonic()
            stop()
        elif time.monotonic() - first_at >= AGAIN_S:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    with handled_by(handle, ending_signals()):
        yield
    if first_at < math.inf:
        raise KeyboardInterrupt


@contextmanager
def handled_by(handler: Any, numbers: Sequence[int]) -> Iterator[None]:
    """Give signals a handler, and restore their earlier ones afterwards."""
    before = [signal.signal(number, handler) for number in numbers]
    try:
        yield
    finally:
        for number, earlier in zip(numbers, before, strict=True):
            signal.signal(number, earlier)
