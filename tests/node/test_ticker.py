"""The node's clock counts every tick once, sleeps while nothing is due, and says how late it was."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from raftkv.node.ticker import Elapsed, Ticker

TICK_S = 0.01


class Timer:
    def __init__(self, when: float, callback: Callable[[], None]) -> None:
        self.when = when
        self.callback = callback
        self.is_pending = True

    def cancel(self) -> None:
        self.is_pending = False


class Loop:
    """An event loop whose time a test moves; what it knows is the time and timers."""

    def __init__(self) -> None:
        self.now = 100.0
        self.timers: list[Timer] = []

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Callable[[], None]) -> Timer:
        self.timers.append(Timer(when, callback))
        return self.timers[-1]

    def pass_by(self, ticks: float) -> None:
        """Time passes, and timers go off when they are due."""
        end = self.now + ticks * TICK_S
        while due := [timer for timer in self.timers if timer.is_pending and timer.when <= end + 1e-9]:
            timer = min(due, key=lambda timer: timer.when)
            timer.cancel()
            self.now = max(self.now, timer.when)
            timer.callback()
        self.now = end


class Node:
    """Looks at its clock when it is due, and plans as a test says."""

    def __init__(self) -> None:
        self.spare_ticks = 1
        self.looks: list[Elapsed | None] = []
        self.ticker = Ticker(TICK_S, self.poll)
        self.ticker.start()

    def poll(self) -> None:
        self.looks.append(self.ticker.take())
        self.ticker.plan(self.spare_ticks)

    @property
    def ticks(self) -> int:
        return sum(look.ticks for look in self.looks if look is not None)


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Loop:
    made = Loop()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: made)
    return made


def test_every_tick_is_counted_once(loop: Loop) -> None:
    node = Node()

    loop.pass_by(10)

    assert node.looks == [Elapsed(1, 0, 0.0)] * 10


def test_ticks_of_an_idle_node_are_counted_together(loop: Loop) -> None:
    node = Node()
    node.spare_ticks = 5

    loop.pass_by(11)

    assert node.looks == [Elapsed(1, 0, 0.0), Elapsed(5, 0, 0.0), Elapsed(5, 0, 0.0)]


def test_an_event_counts_the_ticks_before_it(loop: Loop) -> None:
    node = Node()
    node.spare_ticks = 5
    loop.pass_by(1)

    loop.pass_by(2.5)
    node.poll()
    loop.pass_by(0.2)
    node.poll()

    assert node.looks[1:] == [Elapsed(2, 0, 0.0), None]
    loop.pass_by(4.3)
    assert node.ticks == 8, "five after the last that was counted"


def test_an_earlier_deadline_is_not_missed(loop: Loop) -> None:
    node = Node()
    node.spare_ticks = 5
    loop.pass_by(1)

    node.spare_ticks = 1
    node.poll()
    loop.pass_by(3)

    assert node.looks[2:] == [Elapsed(1, 0, 0.0)] * 3


def test_events_within_one_tick_do_not_postpone_the_timer(loop: Loop) -> None:
    """A busy node would otherwise set its timer at every event."""
    node = Node()
    node.spare_ticks = 2
    loop.pass_by(1)
    timers_set = len(loop.timers)

    node.spare_ticks = 5
    node.poll()
    node.poll()

    assert len(loop.timers) == timers_set


def test_a_stalled_loop_counts_at_most_one_extra_tick(loop: Loop) -> None:
    node = Node()
    node.spare_ticks = 5
    loop.pass_by(1)

    loop.now += 30 * TICK_S
    loop.pass_by(0)

    late = node.looks[1]
    assert late is not None
    assert (late.ticks, late.missed_ticks) == (6, 24)
    assert late.lag_s == pytest.approx(25 * TICK_S)


def test_a_stopped_ticker_counts_nothing(loop: Loop) -> None:
    node = Node()

    node.ticker.stop()
    loop.pass_by(10)
    node.poll()

    assert node.looks == [None]
