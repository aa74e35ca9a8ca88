"""Checks the tree of the values in groups of pages, so that a later check need not decode the unchanged ones.

A *group* is a lowest branch page with its leaves and their large values: about 2,000 small records. The result of its
check depends only on the bytes of these pages, and on the limits that the parent pages set for its keys. If a later
check reads the same bytes and limits, it would have the same result. A commit copies the pages that it changes, so most
groups of a long history stay as they are.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from hashlib import blake2b
from itertools import chain
from pathlib import Path
from typing import Final

from raftkv.state.mvcc.lmdb_file import DEPTH_MAX, Meta, PageFile, Pair, Subtree, Tree, Walk

DIGEST_BYTES: Final = 16


@dataclass(slots=True)
class Group:
    """The result of the check of a group.

    Attributes:
        pages: the numbers of its pages, beginning with the branch page.
        set_hash: the sum of the checksums of its records' index entries (`schema.COUNTERS`).
        digest: covers the checksums of the pages, and the limits of the keys. Empty until `Checksums.sealed` adds it.
    """

    pages: array[int]
    leaves: int = 0
    records: int = 0
    set_hash: int = 0
    has_long_keys: bool = False
    digest: bytes = b""


Groups = Mapping[int, Group]
"""Groups by the number of their branch page."""
Decode = Callable[[list[Pair]], tuple[int, bool]]
"""Checks records. Returns the set hash of their index entries, and whether one of them has a key in `long_keys`."""


def has_groups(tree: Tree) -> bool:
    return 1 < tree.depth <= DEPTH_MAX


class Checksums:
    """The checksums of a data file's pages. They are computed before the check, so they never hide damage."""

    def __init__(self, path: Path, known: Groups, *, meta: Meta | None = None, of_all_pages: bool = False) -> None:
        """Read the pages of those `known` groups whose branch page is still in the tree, or all pages.

        Raises:
            CorruptionError, StorageError
        """
        with PageFile(path, meta) as file:
            tree = file.subtrees().get(b"revisions")
            self._subtrees = {} if tree is None or not has_groups(tree) else _lowest_branches(Walk(file, tree), file)
            last_page = file.meta.last_page
            self._known = {at: one for at, one in known.items() if at in self._subtrees and max(one.pages) <= last_page}
            known_pages = chain.from_iterable(one.pages for one in self._known.values())
            self._checksums = file.checksums(range(last_page + 1) if of_all_pages else known_pages)

    def unchanged(self) -> Groups:
        return {at: group for at, group in self._known.items() if group.digest == self._digest(at, group)}

    def sealed(self, checked: Groups) -> Groups:
        """Return the result of `check_groups` for the same commit, with digests. This needs `of_all_pages`."""
        return {at: replace(group, digest=self._digest(at, group)) for at, group in checked.items()}

    def _digest(self, branch: int, group: Group) -> bytes:
        checksums = array("I", map(self._checksums.__getitem__, group.pages))
        return blake2b(checksums.tobytes() + repr(self._subtrees[branch]).encode(), digest_size=DIGEST_BYTES).digest()


def check_groups(file: PageFile, tree: Tree, unchanged: Groups, decode: Decode) -> Groups:
    """Check a tree as `PageFile.leaves` does, and return all its groups. Only the changed ones are read and decoded.

    Raises:
        CorruptionError, StorageError
    """
    top = Walk(file, tree)
    subtrees = _lowest_branches(top, file)
    try:
        groups = _decoded(file, tree, [one for at, one in subtrees.items() if at not in unchanged], decode)
    except struct.error as error:
        raise file.damaged(f"a node lies outside its page ({error})") from error
    for at, group in unchanged.items():
        file.take_pages(group.pages)
        groups[at] = group
    for group in groups.values():
        top.add_branch(pages=len(group.pages), leaves=group.leaves, entries=group.records)
    top.finish()
    return groups


def _lowest_branches(top: Walk, file: PageFile) -> dict[int, Subtree]:
    try:
        subtrees = list(top.descend((top.tree.root, None, None), top.tree.depth - 1))
    except struct.error as error:
        raise file.damaged(f"a node lies outside its page ({error})") from error
    by_page = {one[0]: one for one in subtrees}
    if len(by_page) < len(subtrees):
        raise file.damaged("a branch page is in two places")
    return by_page


def _decoded(file: PageFile, tree: Tree, subtrees: list[Subtree], decode: Decode) -> dict[int, Group]:
    """Check these groups together, because their pages are mixed, and must be read in the order of the file."""
    groups = {one[0]: Group(array("Q", one[:1])) for one in subtrees}
    walks = {at: Walk(file, tree) for at in groups}

    def add(group: Group, records: list[Pair]) -> None:
        set_hash, has_long_keys = decode(records)
        group.records += len(records)
        group.set_hash += set_hash
        group.has_long_keys |= has_long_keys

    leaves = [(leaf, one[0]) for one in subtrees for leaf in walks[one[0]].descend(one, 2)]
    for leaf, at in file.in_order(leaves, lambda place: place[0][0]):
        groups[at].pages.append(leaf[0])
        groups[at].leaves += 1
        for records in walks[at].leaf(*leaf):
            add(groups[at], records)
    large = [(place, at) for at, walk in walks.items() for place in walk.large]
    for place, at in file.in_order(large, lambda one: Walk.first_page(one[0])):
        record, pages = walks[at].large_value(place)
        groups[at].pages.extend(pages)
        add(groups[at], [record])
    return groups
