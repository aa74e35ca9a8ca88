"""Requests expire at their deadlines, for which they share one timer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

import pytest

from raftkv.node.requests.deadlines import Deadlines

YEAR_S = 365 * 24 * 3600.0


class Clock:
    """An event loop whose time a test sets, and whose timer it fires."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.timer_s = 0.0

    def time(self) -> float:
        return self.now_s

    def call_at(self, when_s: float, fire: Callable[[], None]) -> Clock:
        self.timer_s, self.fire = when_s, fire
        return self

    def cancel(self) -> None:
        """The timer was replaced."""


def test_requests_with_very_long_timeouts_share_few_groups() -> None:
    """A group exists until its deadline, even if all its requests have ended. Clients may choose any timeout."""
    clock = Clock()
    deadlines = Deadlines(cast(asyncio.AbstractEventLoop, clock))
    groups = []

    for clock.now_s in range(0, 24 * 3600, 10):
        groups.append(deadlines.add(YEAR_S))

    assert len({id(group) for group in groups}) <= 2


@pytest.mark.parametrize("timeout_s", [0.5, 20.0, 600.0, YEAR_S])
def test_a_request_expires_soon_after_its_timeout(timeout_s: float) -> None:
    clock = Clock()
    clock.now_s = 1234.5

    Deadlines(cast(asyncio.AbstractEventLoop, clock)).add(timeout_s)

    late_s = clock.timer_s - clock.now_s - timeout_s
    assert -0.02 < late_s < max(1.3, 0.04 * timeout_s)


def test_the_timer_skips_the_deadlines_of_requests_that_have_ended() -> None:
    clock, expired_at = Clock(), []
    deadlines = Deadlines(cast(asyncio.AbstractEventLoop, clock))
    groups = [deadlines.add(seconds) for seconds in range(1, 9)]
    groups[5]["waiting"] = lambda: expired_at.append(clock.now_s)

    for _ in range(2):
        clock.now_s = clock.timer_s
        clock.fire()

    assert expired_at == [pytest.approx(6)]
