"""A pin keeps its revision from being removed until it is released, on any thread and at any time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.state.mvcc.store import Store
from tests.state.mvcc.test_compaction import compact, put


@pytest.fixture
def compacted(tmp_path: Path) -> Iterator[Store]:
    """A store at revision 6 that is compacted to 5, with nothing removed yet."""
    store = Store(tmp_path, map_bytes=1 << 20)
    for _ in range(5):
        put(store, b"key")
    compact(store, 5)
    yield store
    store.close()


def test_compaction_stops_at_the_oldest_pinned_revision(compacted: Store) -> None:
    with compacted.compactor.pinned(4):
        with compacted.compactor.pinned(3), compacted.compactor.pinned(3):
            assert compacted.compactor.removable_revision == 3
        assert compacted.compactor.removable_revision == 4
    assert compacted.compactor.removable_revision == 5


class Interrupted(int):
    """A revision that lets another thread run at its second look-up, between reading a counter and writing it back."""

    looks = 0
    turn: Callable[[], object]

    def __hash__(self) -> int:
        self.looks += 1
        if self.looks == 2:
            self.turn()
        return hash(int(self))


def test_a_pin_released_while_another_is_set_does_not_stay(compacted: Store) -> None:
    """The event loop releases a pin while the apply thread sets the next. A pin that stayed would stop compaction at
    its revision until the next restart.
    """
    dropped = ExitStack()
    dropped.enter_context(compacted.compactor.pinned(3))
    revision = Interrupted(3)
    revision.turn = dropped.close

    with compacted.compactor.pinned(revision):
        dropped.close()
        assert compacted.compactor.removable_revision == 3

    assert compacted.compactor.removable_revision == 5
