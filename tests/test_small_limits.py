"""The table of small thresholds fits raftkv, and leaves nothing behind.

Short test runs use these values, to reach the mechanisms that normally begin at large sizes.
"""

from __future__ import annotations

import pytest

from raftkv.server import handover, server
from raftkv.state.machine import StoreLimits
from tests.small_limits import SIZES, TABLE, small_limits


def test_small_limits_reach_constants_their_imports_and_defaults_only_within_the_block() -> None:
    def values() -> tuple[int, ...]:
        return handover.FEW_CONNECTIONS, server.FEW_CONNECTIONS, StoreLimits().cache_records_min

    before = values()
    with small_limits(*TABLE):
        assert all(small < usual for small, usual in zip(values(), before, strict=True))

    assert values() == before


@pytest.mark.parametrize("owner", ["state.mvcc.store", "state.machine.config:StoreLimits"])
def test_a_renamed_threshold_is_an_error(monkeypatch: pytest.MonkeyPatch, owner: str) -> None:
    monkeypatch.setitem(TABLE[SIZES], owner, {"renamed": 1})

    with pytest.raises(KeyError, match="renamed"), small_limits(SIZES):
        pass
