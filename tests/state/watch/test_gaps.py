"""A watch from a revision that a jump has skipped ends as compacted. Any other watch continues.

A *jump* is the revision bump after a restore. A `Driver` plays the threads and clients around the *hub*, which has all
watches of a node.
"""

import pytest

from raftkv.state.mvcc.gaps import Gap

BEFORE, AFTER = 3, 1000


def skip(driver):
    driver.store.skip(Gap(driver.store.revision, AFTER))
    driver.hub.skipped(driver.store.gaps)


@pytest.mark.parametrize("is_early", [False, True], ids=["after the jump", "at a member that is behind"])
@pytest.mark.parametrize(
    ("start", "is_lost"),
    [
        (0, False),
        (2, False),
        (BEFORE, False),
        (BEFORE + 1, True),
        (BEFORE + 2, True),
        (AFTER - 1, True),
        (AFTER, False),
    ],
)
def test_a_watch_ends_only_if_it_starts_at_a_skipped_revision(driver, start, is_lost, is_early):
    client = driver.open()
    driver.put(b"k")
    driver.put(b"k")
    if is_early:
        driver.create(client, b"k", start=start)
        driver.settle()
    skip(driver)
    if not is_early:
        driver.create(client, b"k", start=start)

    driver.put(b"k")
    driver.settle()

    responses = driver.take(client)
    assert responses[-1].compact_revision == (AFTER if is_lost else 0)
    assert [revision for revision, _, _ in client.events(0)][-1:] == ([] if is_lost else [AFTER + 1])
