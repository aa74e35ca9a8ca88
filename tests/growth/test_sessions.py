"""The sessions of very many clients.

`growth` measures how many times as long ten times the work takes. docs/glossary.md explains *session*.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.state.machine.sessions import Sessions
from raftkv.state.replicated_limits import SESSION_TTL_MS
from tests.growth.cost import RATIO_MAX, growth


@pytest.mark.long
def test_sessions_that_expire_together_take_linear_time() -> None:
    def prepare(count: int) -> Callable[[], object]:
        sessions = Sessions(1)
        for _ in range(count):
            sessions.open(0)
        sessions.take_changed()

        def expire() -> None:
            sessions.expire(SESSION_TTL_MS)
            while sessions.has_expired:
                sessions.take_expired(500)

        return expire

    assert growth(prepare, 10_000) < RATIO_MAX
