"""Finds the pages that a deletion will need, and asks the kernel for all of them at once.

LMDB would wait for one page after the other, because it does not read ahead. These requests are only hints, so they
check nothing and report no errors.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from raftkv.errors import StorageError
from raftkv.state.mvcc.lmdb_file import DEPTH_MAX, Page, PageFile, Tree

_Place = tuple[int, Sequence[bytes]]
"""The number of a page, and the wanted keys that belong below it."""


def fetch_records(path: Path, database: bytes, keys: Sequence[bytes], *, with_large_values: bool) -> None:
    """Fetch the leaves with these ascending keys of a named database. No commit may be in progress.

    `with_large_values` waits for the leaves, and then fetches the first page of each value that has its own pages.
    """
    with suppress(OSError, StorageError, struct.error), PageFile(path) as file:
        for main_page, name in _records(file, _leaves(file, file.meta.main, [database])):
            leaves = _leaves(file, main_page.subtree(name), keys)
            file.fetch_pages(number for number, _ in leaves)
            if with_large_values:
                file.fetch_pages(filter(None, (page.large_value(node) for page, node in _records(file, leaves))))


def _leaves(file: PageFile, tree: Tree, keys: Sequence[bytes]) -> list[_Place]:
    """Find the leaves for these keys, without reading any leaf."""
    if not 0 < tree.depth <= DEPTH_MAX:
        return []
    places: list[_Place] = [(tree.root, keys)]
    for _ in range(tree.depth - 1):
        places = [(page.child(node), some) for page, node, some in _nodes(file, places)]
    return places


def _records(file: PageFile, leaves: Sequence[_Place]) -> Iterator[tuple[Page, int]]:
    return ((page, node) for page, node, keys in _nodes(file, leaves) if page.keys[node] in keys)


def _nodes(file: PageFile, places: Sequence[_Place]) -> Iterator[tuple[Page, int, Sequence[bytes]]]:
    """Divide the keys among the nodes of their pages. Yields the page, the node, and its keys."""
    for number, keys in places:
        page = file.unchecked_page(number)
        start = 0
        while page.keys and start < len(keys):
            after = page.node_for(keys[start]) + 1
            end = bisect_left(keys, page.keys[after], start + 1) if after < len(page.keys) else len(keys)
            yield page, after - 1, keys[start:end]
            start = end
