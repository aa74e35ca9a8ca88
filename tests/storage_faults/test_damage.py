"""One flipped bit or one truncated file: a member refuses to start, or has lost nothing. `make damage` tries
thousands.

A *place* is a region of a member's files, such as one kind of page. The flight record is a node's own list of
elections and failures. The start cache is a saved copy of the index.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.state.machine import StateMachine
from tests.storage_faults import start_caches
from tests.storage_faults.damage import SCRATCH_PREFIX, Summary, run
from tests.storage_faults.donor import make_member
from tests.storage_faults.places import places_of
from tests.support import memory_directory

pytestmark = pytest.mark.long

FLIPS, TRUNCATIONS = 184, 69

USED = (
    *("identity", "peers", "log: header", "log: head", "log: middle", "log: tail", "log: hard state"),
    *("LMDB leaf page", "LMDB large value", "sealed snapshot"),
)
LITTLE_USED = ("LMDB meta page 0", "LMDB meta page 1", "LMDB branch page")
"""Most bytes of one of the meta pages and of most branch pages are unused."""
UNUSED = (
    *("lock", "LMDB lock", "flight record", "snapshot in flight", "snapshot half swapped in"),
    *("log: unused", "spare segment", "LMDB free page", "LMDB beyond the end"),
    *("cached index", "cached groups"),
)


@pytest.fixture(scope="module")
def scratch() -> Iterator[Path]:
    with memory_directory(SCRATCH_PREFIX) as path:
        yield path


@pytest.fixture(scope="module")
def member(scratch: Path) -> Path:
    return make_member(scratch)


def test_the_damaged_member_has_every_kind_of_file_and_page(member: Path) -> None:
    assert {place.kind for place in places_of(member)} == {*USED, *LITTLE_USED, *UNUSED}


def test_the_undamaged_member_starts_from_its_cache(member: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    StateMachine.open(member / "state").close()

    assert start_caches.USED in caplog.text


def test_damage_is_reported_with_the_file_or_changes_no_data(member: Path, scratch: Path) -> None:
    """LMDB has no checksums: without those of raftkv, flipped bits would be served as data."""
    summary = Summary(seed=8)

    run(member, scratch, summary, flips=FLIPS, truncations=TRUNCATIONS, jobs=1)

    assert not summary.violations, summary.violations
    assert (summary.flips, summary.truncations) == (FLIPS, TRUNCATIONS)
    for kind in USED:
        assert summary.kinds[f"{kind}, flipped"]["refused"], kind
    assert sum(summary.kinds[f"{kind}, flipped"]["refused"] for kind in LITTLE_USED)
    for kind in UNUSED:
        assert not summary.kinds[f"{kind}, flipped"]["refused"], kind
