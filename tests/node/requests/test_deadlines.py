"""deadlines: when requests expire, and what waits for their deadlines."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from raftkv.node.requests.deadlines import Deadlines

YEAR_S = 365 * 24 * 3600.0


class Clock:
    """An event loop whose time a test sets, and whose timers never fire."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.timer_s = 0.0

    def time(self) -> float:
        return self.now_s

    def call_at(self, when_s: float, *_: object) -> Clock:
        self.timer_s = when_s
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
