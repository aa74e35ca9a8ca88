"""Garbage collections stay short, however many objects a node has."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

from raftkv.system.allocator import FREEZES_MAX, LongCollections


@pytest.fixture
def every_collection_is_long() -> Iterator[None]:
    callback = LongCollections(long_s=0.0)
    gc.callbacks.append(callback)
    yield
    gc.callbacks.remove(callback)
    gc.unfreeze()


@pytest.mark.usefixtures("every_collection_is_long")
def test_collections_skip_old_objects_after_a_few_long_ones() -> None:
    kept = []
    for _ in range(FREEZES_MAX + 2):
        kept.append([[] for _ in range(1_000)])
        gc.collect()

    collected = set(map(id, gc.get_objects()))  # This leaves out frozen objects.
    counts = [sum(id(one) in collected for one in group) for group in kept]
    assert counts == [0] * FREEZES_MAX + [1_000] * 2
