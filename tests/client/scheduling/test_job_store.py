"""The requests of job queues, without a server.

The *notes* of a job record its earlier interruptions and failures. `raftkv.client.scheduling.job_store` has the layout
of the keys. A worker *claims* a job with a key on its lease.
"""

from __future__ import annotations

import pytest

from raftkv.client.scheduling.job_store import JobStore, Notes, Page, new_key
from raftkv.client.values import KeyValue, RangeResult, TxnResult

STORE = JobStore("mails")


def page_of(keys: list[bytes], start: bytes, limit: int) -> Page:
    """Return the page that a server with these keys would answer."""
    results = []
    for read in (one.request_range for one in STORE.page(start, None, limit, 0).success):
        found = [KeyValue(key, b"{}", 1, 1, 1) for key in sorted(keys) if read.key <= key < read.range_end]
        results.append(RangeResult(1, tuple(found[: read.limit]), len(found), more=len(found) > read.limit))
    return STORE.parse_page(TxnResult(True, 1, tuple(results)))


def test_a_page_contains_the_claims_of_all_its_jobs() -> None:
    """If one claim is missing, workers try to take the same job for ever, and never reach the jobs after it."""
    *taken, last = (new_key("id", due_ns) for due_ns in range(1, 5))
    keys = [area + name for area in (STORE.jobs, STORE.taken) for name in taken] + [STORE.jobs + last]

    first = page_of(keys, b"", 2)
    second = page_of(keys, first.following or b"", 2)

    assert (first.free, first.free_count) == ([], 1)
    assert ([job.key for job in second.free], second.following) == ([last], None)


def test_a_page_ends_where_its_notes_were_cut_off() -> None:
    page = page_of([STORE.jobs + b"z", *(STORE.notes + name for name in (b"a", b"b", b"z"))], b"", 2)

    assert (page.free, page.orphans, page.following) == ([], [b"a", b"b"], b"b\0")


@pytest.mark.parametrize("notes", [Notes(), Notes(earlier=-1, version=2, error="line\nline", has_died=True)])
def test_notes_are_stored_on_one_line(notes: Notes) -> None:
    assert b"\n" not in bytes(notes)
    assert Notes.parse(bytes(notes)) == notes


def test_notes_of_a_later_release_can_be_read() -> None:
    assert Notes.parse(b'{"excused":2,"priority":7}') == Notes(excused=2)


def test_jobs_with_the_same_due_time_get_distinct_keys_in_the_order_of_their_puts():
    keys = [new_key(None, 1_800_000_000 * 10**9) for _ in range(1000)]

    assert keys == sorted(set(keys))
