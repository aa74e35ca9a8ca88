"""Dials an endpoint again while the first attempt waits, because a load balancer might have chosen a silent member.

The first attempt continues and keeps all its time, so a server that is only slow is still reached.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

HEAD_START_MAX_S: Final = 1.0


class _Closable(Protocol):
    def close(self) -> None: ...


Channel = TypeVar("Channel", bound=_Closable)


def first_channel(dial: Callable[[float], Channel], timeout_s: float, dials_max: int) -> Channel:
    """Return the first channel that `dial` opens, or raise the first attempt's error. `dial` gets the remaining time."""
    if dials_max == 1:
        return dial(timeout_s)
    head_start_s = min(timeout_s / (dials_max + 1), HEAD_START_MAX_S)
    race = _Race(dial)
    try:
        for number in range(dials_max):
            race.add(timeout_s - number * head_start_s, is_first=number == 0)
            if race.decided.wait(head_start_s):
                break
        return race.result()
    except BaseException:
        race.abandon()
        raise


class _Race(Generic[Channel]):
    """Attempts to connect, each on a thread. One that succeeds too late closes its channel."""

    def __init__(self, dial: Callable[[float], Channel]) -> None:
        self.decided = threading.Event()
        self._dial = dial
        self._lock = threading.Lock()
        self._outcome: Channel | Exception = InterruptedError()

    def add(self, timeout_s: float, *, is_first: bool) -> None:
        threading.Thread(target=self._attempt, args=(timeout_s, is_first), name="raftkv-dial", daemon=True).start()

    def result(self) -> Channel:
        self.decided.wait()
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    def abandon(self) -> None:
        self._decide(InterruptedError())
        if not isinstance(self._outcome, Exception):
            self._outcome.close()

    def _attempt(self, timeout_s: float, is_first: bool) -> None:
        try:
            channel = self._dial(timeout_s)
        except Exception as error:
            if is_first:
                self._decide(error)
        else:
            if not self._decide(channel):
                channel.close()

    def _decide(self, outcome: Channel | Exception) -> bool:
        with self._lock:
            if self.decided.is_set():
                return False
            self._outcome = outcome
            self.decided.set()
            return True
