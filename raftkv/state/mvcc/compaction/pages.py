"""Finds sparse pages of the database `revisions`, and writes their records onto fewer pages.

LMDB merges a page only when it is less than a quarter full, and does not tell how full one is. So the search reads the
last commit from the file. Its result is only a hint: the records are taken from the open transaction.

Source: LMDB 0.9, mdb.c: `mdb_rebalance`, `mdb_page_split`. If they change, pages are less full, but no record differs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, repeat, takewhile
from typing import Final, NamedTuple

import lmdb

from raftkv.state.mvcc.lmdb_file import PageFile, Pair, leaf_bytes, leaf_room_bytes

RUN_RECORDS_MAX: Final = 500
RUN_PAGES_MAX: Final = 64
"""A run ends at either limit. Writing it then takes about 2 ms. With shorter runs, more space is lost at their ends."""
PLACEHOLDER_SHARE: Final = 0.4
"""Two placeholders fit on a page, but not three. One keeps its page from being merged."""


class Leaf(NamedTuple):
    """A page with the records from `low` to before `high`."""

    number: int
    low: bytes
    high: bytes


@dataclass(frozen=True, slots=True)
class Run:
    """Neighbouring leaves that are worth writing again. `pages` includes those of their large values."""

    low: bytes
    high: bytes
    leaves: int
    pages: int
    records: int


def leaves_from(file: PageFile, position: bytes, *, before: int = 0) -> Iterator[Leaf]:
    """Yield the leaves from the one for this key on, or from up to `before` earlier ones, without reading them. The last
    leaf still grows, and is left out.
    """

    def below(number: int, depth: int, low: bytes, high: bytes) -> Iterator[Leaf]:
        page = file.unchecked_page(number)
        bounds = [low, *page.keys[1:], high]
        first = page.node_for(position) - (0 if depth > 2 else before)
        for node in range(max(0, first), len(page.keys)):
            if depth > 2:
                yield from below(page.child(node), depth - 1, bounds[node], bounds[node + 1])
            elif bounds[node + 1]:
                yield Leaf(page.child(node), bounds[node], bounds[node + 1])

    tree = file.unchecked_tree(b"revisions")
    return below(tree.root, tree.depth, b"", b"") if tree.depth > 1 else iter(())


def sparse_runs(file: PageFile, leaves: Sequence[Leaf], gain_min: float) -> Iterator[Run]:
    """Yield the runs among these leaves of which packing frees the share `gain_min`. Headers rule most others out."""
    shares = [file.free_bytes(leaf.number) / file.meta.page_bytes for leaf in leaves]
    start = 0
    while start < len(leaves):
        end = start + _candidates(shares[start:], gain_min)
        run = _best_run(file, leaves[start:end], gain_min) if end > start else None
        if run is not None:
            yield run
        # Without a run, the second half of the candidates might begin one.
        start += max(1, (end - start) // 2) if run is None else run.leaves


def _candidates(free_shares: Sequence[float], gain_min: float) -> int:
    """Return how many of the first leaves have enough unused space together to be worth reading."""
    if free_shares[0] < gain_min:
        return 0
    sums = enumerate(accumulate(free_shares), start=1)
    return max((count for count, free in sums if free >= max(1, gain_min * count)), default=0)


def _best_run(file: PageFile, leaves: Sequence[Leaf], gain_min: float) -> Run | None:
    """Return a run that begins with the first leaf. A large value is copied, too, so its own pages count."""
    page_capacity_bytes = leaf_room_bytes(file.meta.page_bytes)
    best, best_gain = None, 0.0
    left_bytes = packed = pages = records = 0
    for count, leaf in enumerate(leaves, start=1):
        sizes, large_pages = file.unchecked_page(leaf.number).sizes()
        for size in sizes:
            if size > left_bytes:
                packed, left_bytes = packed + 1, page_capacity_bytes
            left_bytes -= size
        pages += 1 + large_pages
        records += len(sizes)
        # The unused space on the last page is lost, so a run that fills it is preferred to a slightly longer one.
        gain = count - packed + 4 * (1 - left_bytes / page_capacity_bytes)
        if count - packed >= gain_min * pages and gain > best_gain:
            best, best_gain = Run(leaves[0].low, leaf.high, leaves=count, pages=pages, records=records), gain
        if records >= RUN_RECORDS_MAX or pages >= RUN_PAGES_MAX:
            break
    return best


def rewrite(txn: lmdb.Transaction[bytes], database: lmdb._Database, run: Run, page_bytes: int) -> int:
    """Write the records of a run onto as few pages as their order allows, and return their number.

    Plain inserts would leave room for one more record on each page, which is half a page if they are large. So the first
    record of each page is written as a placeholder, which gets a page of its own, and then the pages are filled.

    After an error, the transaction must be aborted.
    """
    with txn.cursor(database) as cursor:
        is_there = cursor.set_range(run.low)
        records: list[Pair] = list(takewhile(lambda one: one[0] < run.high, cursor)) if is_there else []
        if not records:
            return 0
        entries = txn.stat(database)["entries"]
        placeholder = bytes(int(PLACEHOLDER_SHARE * page_bytes))
        firsts = _first_records(records, page_bytes)
        first, *others = firsts
        cursor.put(first, placeholder)  # Otherwise, the emptied pages would take records from the page before the run.
        are_gone = all(map(txn.delete, (key for key, _ in records[1:]), repeat(b""), repeat(database)))
        # In descending order, each split leaves one placeholder behind, and the last two share the first page.
        spacer = first + b"\0"
        cursor.putmulti([(key, placeholder) for key in (*reversed(others), spacer)])
        txn.delete(spacer, db=database)
        cursor.putmulti(firsts.items())
        cursor.putmulti(one for one in records if one[0] not in firsts)
    assert are_gone, f"a record from {run.low!r} on was not found"
    assert txn.stat(database)["entries"] == entries, f"packing from {run.low!r} has changed the records"
    return len(records)


def _first_records(records: Sequence[Pair], page_bytes: int) -> dict[bytes, bytes]:
    firsts, left_bytes = {}, 0
    for key, value in records:
        size = leaf_bytes(len(key), len(value), page_bytes)
        if size > left_bytes:
            left_bytes = leaf_room_bytes(page_bytes)
            firsts[key] = value
        left_bytes -= size
    return firsts
