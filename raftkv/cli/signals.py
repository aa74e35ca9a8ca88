"""The signals that end `raftkv lock` and `raftkv elect`."""

from __future__ import annotations

import math
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

SIGNALS = (signal.SIGINT, signal.SIGTERM)
DEFAULT_TTL_S = 60
"""TTL of the lease, in seconds, if the user gives no positive TTL. etcd's client has the same default."""

AGAIN_S = 1.0
"""Time after a signal, in seconds, during which further signals are ignored. Python sometimes drops an exception that a
signal handler raises during garbage collection. The user must then send the signal again, so `AGAIN_S` must be short.
"""


class Interrupted(BaseException):
    """Raised when SIGINT or SIGTERM arrives. `Interrupted` is not a subclass of `Exception`, so that `except Exception`
    does not catch it.
    """


@contextmanager
def interruptible() -> Iterator[None]:
    """Raise `Interrupted` on SIGINT and SIGTERM. A second signal can interrupt the cleanup only if it arrives more than
    `AGAIN_S` seconds after the first one.

    Raises:
        Interrupted: a signal has arrived.
    """
    raised = -math.inf

    def interrupt(_number: int, _frame: Any) -> None:
        nonlocal raised
        if time.monotonic() - raised >= AGAIN_S:
            raised = time.monotonic()
            raise Interrupted

    with _handled_by(interrupt):
        yield


@contextmanager
def undisturbed() -> Iterator[None]:
    """Ignore SIGINT and SIGTERM in this process while a child command runs. The child command does not ignore SIGINT
    and SIGTERM, because a child process does not inherit signal handlers.
    """
    with _handled_by(lambda _number, _frame: None):
        yield


@contextmanager
def _handled_by(handler: Any) -> Iterator[None]:
    before = [signal.signal(number, handler) for number in SIGNALS]
    try:
        yield
    finally:
        for number, earlier in zip(SIGNALS, before, strict=True):
            signal.signal(number, earlier)
