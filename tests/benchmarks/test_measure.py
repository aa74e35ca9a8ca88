"""The code that the benchmarks share to alternate between systems, and to check their counts of writes."""

from __future__ import annotations

import pytest

from benchmarks.harness.measure import Leadership, missing_revisions
from benchmarks.harness.systems import turns


@pytest.mark.long
def test_the_store_revision_must_grow_by_one_for_each_acknowledged_write() -> None:
    def missing(grown: int, *, acknowledged: int, failed: int) -> int:
        before = Leadership(leader="n1", term=1, revision=5)
        after = Leadership(leader="n1", term=1, revision=5 + grown)
        return missing_revisions(before, after, acknowledged=acknowledged, failed=failed)

    assert missing(10, acknowledged=10, failed=0) == 0
    assert missing(8, acknowledged=10, failed=0) == 2
    assert missing(12, acknowledged=10, failed=2) == 0
    assert missing(13, acknowledged=10, failed=2) == 1


def test_benchmarked_systems_alternate_and_reverse_order_every_round() -> None:
    assert turns(["a", "b"], 3) == [(0, "a"), (0, "b"), (1, "b"), (1, "a"), (2, "a"), (2, "b")]
