"""Reads an LMDB file without LMDB: reads all trees, and checks each page.

LMDB maps its file into memory, and trusts the content. An LMDB file has no checksums, and a damaged page leads to wrong
answers or a crash. This reader checks the following before LMDB may open the file:

- Both meta pages are valid, and were written by successive commits. The meta page of the later commit describes the
  current state.
- Every page has the number, kind and depth that its parent expects. The nodes of a page (LMDB's records) are adjacent,
  without gap or overlap. The keys in a page are in ascending order, and within the limits that the page's parent sets.
  If all pages pass these checks, a lookup finds every record.
- Each tree has as many entries and pages as its header says.
- No page is used twice, neither by two trees, nor by a tree and the list of free pages.

Bytes that LMDB does not use are not checked, such as free pages and the gap in the middle of a page. This module does
not check the content of the records, which is the task of the module `checking`.

In an old file, neighbouring keys are on distant pages. The leaves of a tree are therefore read in the order of the file,
and then its large values, while the kernel fetches the next ones from the disk.

Source: LMDB 0.9, mdb.c: MDB_meta, MDB_db, MDB_page, MDB_node.
"""

from __future__ import annotations

import os
import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

from raftkv.errors import CorruptionError, StorageError

_HEADER: Final = struct.Struct("<QHHHH")  # page header: page number, padding, flags, start and end of the free space
_HEADER_BYTES: Final = _HEADER.size
_OVERFLOW_HEADER: Final = struct.Struct("<QHHI")  # header of a large value: page number, padding, flags, page count
_NODE: Final = struct.Struct("<HHHH")  # node header: lower and upper half of the data's size, flags, length of the key
_NODE_BYTES: Final = _NODE.size
_unpack_node = _NODE.unpack_from
_POINTER_BYTES: Final = 2
_NUMBER: Final = struct.Struct("<Q")
_TREE: Final = struct.Struct("<IHHQQQQQ")
_META: Final = struct.Struct(
    "<IIQQ48s48sQQ"
)  # meta page: magic number, version, map address, map size, free tree, main tree, last page, transaction number
_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
_META_PAGES: Final = 2
DEPTH_MAX: Final = 32
_LARGE: Final = struct.Struct(">QI")  # a large value that remains to be read: its first page, and its size
_LARGE_AT_A_TIME: Final = 16
_BLOCK_BYTES: Final = 128 << 10
"""Size of one request to read ahead. Linux shortens a request to the device's limit, which is this by default."""
_AHEAD_BLOCKS: Final = 128

_BRANCH, _LEAF, _OVERFLOW, _META_PAGE, _SUBPAGE = 0x01, 0x02, 0x04, 0x08, 0x52
_BIG, _SUBTREE, _DUPLICATES = 0x01, 0x02, 0x04
_NO_SUBDIR: Final = 0x4000
"""LMDB stores this option of the environment among the flags of the tree of free pages."""
_NO_PAGE: Final = 2**64 - 1

INTEGER_KEYS: Final = 0x08
DUPLICATES: Final = 0x04

Pair = tuple[bytes, bytes]
Subtree = tuple[int, bytes | None, bytes | None]
"""The number of a branch or a leaf, and the limits of its keys."""
_T = TypeVar("_T")


class Tree(NamedTuple):
    """The header of a B-tree, as LMDB stores it."""

    padding: int
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int


class Meta(NamedTuple):
    """The content of a meta page, which describes the state after one commit."""

    page_bytes: int
    free: Tree
    main: Tree
    last_page: int
    transaction: int


class Page:
    """A branch or a leaf that was not checked. Its nodes are numbered like its `keys`."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._pointers = _pointers(data)[0]
        self.keys = [data[at + _NODE_BYTES : at + _NODE_BYTES + _unpack_node(data, at)[3]] for at in self._pointers]

    def node_for(self, key: bytes) -> int:
        """Return the node of a branch below which a key belongs. LMDB does not use the first key of a branch."""
        return bisect_right(self.keys, key, 1) - 1

    def sizes(self) -> tuple[list[int], int]:
        """Return the space that each node takes in a leaf, and the number of pages that its large values take."""
        sizes, large_pages = [], 0
        for at in self._pointers:
            low, high, flags, key_bytes = _unpack_node(self._data, at)
            size = low | high << 16
            if flags == _BIG:
                large_pages += (_HEADER_BYTES + size - 1) // len(self._data) + 1
                size = _NUMBER.size
            sizes.append(_POINTER_BYTES + _NODE_BYTES + key_bytes + size + 1 & ~1)
        return sizes, large_pages

    def child(self, node: int) -> int:
        low, middle, high, _ = _unpack_node(self._data, self._pointers[node])
        return int(low | middle << 16 | high << 32)

    def subtree(self, node: int) -> Tree:
        return Tree(*_TREE.unpack_from(self._data, self._after_key(node)))

    def large_value(self, node: int) -> int | None:
        """Return the first page of the node's value; None if the value is in the leaf."""
        is_large = _unpack_node(self._data, self._pointers[node])[2] == _BIG
        return _NUMBER.unpack_from(self._data, self._after_key(node))[0] if is_large else None

    def _after_key(self, node: int) -> int:
        return self._pointers[node] + _NODE_BYTES + len(self.keys[node])


def leaf_room_bytes(page_bytes: int) -> int:
    return page_bytes - _HEADER_BYTES


def leaf_bytes(key_bytes: int, value_bytes: int, page_bytes: int) -> int:
    """Return the space that a record will take in its leaf. If two do not fit, the value gets pages of its own."""
    size = _POINTER_BYTES + _NODE_BYTES + key_bytes
    size += value_bytes if 2 * (size + value_bytes) <= page_bytes - _HEADER_BYTES else _NUMBER.size
    return size + 1 & ~1


def fetch(descriptor: int, offset: int, size: int) -> None:
    """Ask the kernel to read a part of a file into its cache."""
    if hasattr(os, "posix_fadvise"):  # macOS lacks it.
        for start in range(offset, offset + size, _BLOCK_BYTES):
            os.posix_fadvise(descriptor, start, min(offset + size - start, _BLOCK_BYTES), os.POSIX_FADV_WILLNEED)


class PageFile:
    """An LMDB file that no process writes to. Read each tree only once: a page that is read twice counts as damage.
    `prefetch` and `compaction.pages` only need that no commit is in progress.
    """

    def __init__(self, path: Path, meta: Meta | None = None, *, has_directory: bool = True) -> None:
        """`meta` selects a commit that a read transaction of LMDB protects. The file may then be written to.
        `has_directory` is the option `subdir` with which the file was created.

        Raises:
            CorruptionError: the meta pages are damaged, or the file is truncated.
            StorageError
        """
        self.path = path
        self._free_flags = INTEGER_KEYS if has_directory else INTEGER_KEYS | _NO_SUBDIR
        try:
            self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise StorageError(f"cannot read {path}: {error.strerror}") from error
        try:
            self.size = os.fstat(self._descriptor).st_size
            self.meta = meta or self._read_meta()
            self._page_bytes = self.meta.page_bytes
            self.used_bytes = (self.meta.last_page + 1) * self._page_bytes
            if self.size < self.used_bytes:
                raise self.damaged(f"it is truncated: {self.size} bytes, its header says {self.used_bytes}")
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        os.close(self._descriptor)

    def __enter__(self) -> PageFile:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def damaged(self, what: str) -> CorruptionError:
        return CorruptionError(f"{self.path} is damaged: {what}")

    # --- meta pages ---------------------------------------------------------------------------------------------------

    def _read_meta(self) -> Meta:
        first = self._meta_at(0, 0)
        second = self._meta_at(1, first.page_bytes)
        # If both meta pages have the same transaction number, the second one was written by a commit that failed, and
        # LMDB uses the first one.
        later, earlier = (second, first) if second.transaction > first.transaction else (first, second)
        if second.page_bytes != first.page_bytes:
            raise self.damaged("its two meta pages differ in the size of a page")
        # Transactions with an even number write the first meta page, and transactions with an odd number write the
        # second. In a new or copied file, the two meta pages have the transaction numbers 0 and 0, or 0 and 1.
        if not (later.transaction == earlier.transaction == 0 or later.transaction == earlier.transaction + 1):
            raise self.damaged(f"its meta pages are of transactions {first.transaction} and {second.transaction}")
        return later

    def _meta_at(self, number: int, page_bytes: int) -> Meta:
        offset = number * page_bytes
        data = self._read(offset, _HEADER_BYTES + _META.size)
        found, _, flags, _, _ = _HEADER.unpack_from(data)
        magic, version, _, _, free, main, last_page, transaction = _META.unpack_from(data, _HEADER_BYTES)
        free_tree, main_tree = Tree(*_TREE.unpack(free)), Tree(*_TREE.unpack(main))
        size = free_tree.padding  # LMDB stores the size of a page in a field of the tree of free pages.
        if (found, flags, magic, version) != (number, _META_PAGE, _MAGIC, _VERSION):
            raise self.damaged(f"page {number} is not a meta page")
        if size & (size - 1) or not 512 <= size <= 65536 or (transaction and transaction % _META_PAGES != number):
            raise self.damaged(f"meta page {number} has invalid fields")
        if free_tree.flags != self._free_flags or main_tree.flags or main_tree.padding:
            raise self.damaged(f"meta page {number} has trees of another kind")
        return Meta(size, free_tree, main_tree, last_page, transaction)

    # --- trees --------------------------------------------------------------------------------------------------------

    def subtrees(self) -> dict[bytes, Tree]:
        """Return the headers of all named databases, by name."""
        found = {}
        for leaf in self.leaves(self.meta.main, _SUBTREE):
            for key, data in leaf:
                if len(data) != _TREE.size:
                    raise self.damaged(f"the database {key!r} has a record of {len(data)} bytes")
                found[key] = Tree(*_TREE.unpack(data))
        return found

    def take_free_pages(self) -> None:
        """Check the list of free pages. Call this method after all trees were read, so that it detects free pages that
        a tree also uses.

        Raises:
            CorruptionError
        """
        for leaf in self.leaves(self.meta.free):
            for transaction, data in leaf:
                numbers = struct.unpack_from(f"<{len(data) // 8}Q", data)
                if len(transaction) != 8 or _NUMBER.unpack(transaction)[0] > self.meta.transaction or not numbers:
                    raise self.damaged("the list of free pages has an invalid entry")
                if numbers[0] >= len(numbers):
                    raise self.damaged("the list of free pages is cut short")
                for number in numbers[1 : numbers[0] + 1]:
                    self._mark_as_read(number, 1)

    def leaves(self, tree: Tree, flags: int = 0) -> Iterator[list[Pair]]:
        """Yield all records of a tree as (key, data), in short lists and in no particular order. For a key with
        several values, each value results in a pair of its own.

        `flags` are the LMDB flags that every record of the tree must have.

        Raises:
            CorruptionError
        """
        walk = Walk(self, tree, flags)
        if tree.root == _NO_PAGE:
            walk.finish()
            return
        if not 0 < tree.depth <= DEPTH_MAX:
            raise self.damaged(f"a tree is {tree.depth} deep")
        try:
            yield from walk.records()
        except struct.error as error:
            raise self.damaged(f"a node lies outside its page ({error})") from error
        walk.finish()

    # --- pages --------------------------------------------------------------------------------------------------------

    def in_order(self, places: list[_T], page_of: Callable[[_T], int]) -> Iterator[_T]:
        """Sort locations in the file by page and yield them, while the kernel is asked to fetch the following pages."""
        places.sort(key=page_of)
        blocks = array("Q", (page_of(place) * self._page_bytes // _BLOCK_BYTES for place in places))
        ahead = iter(dict.fromkeys(blocks))
        for block in islice(ahead, _AHEAD_BLOCKS):
            self._fetch(block)
        current = None
        for place, block in zip(places, blocks, strict=True):
            if block != current and (later := next(ahead, None)) is not None:
                self._fetch(later)
            current = block
            yield place

    def checksums(self, numbers: Iterable[int]) -> array[int]:
        """Return an array with a checksum for each page of the file. It is only valid for the pages in `numbers`."""
        size = self._page_bytes
        count = _BLOCK_BYTES // size
        found = array("I", [0]) * (self.meta.last_page + 1)
        for first in self.in_order(list({number - number % count for number in numbers}), int):
            block = memoryview(self._read(first * size, min(_BLOCK_BYTES, self.used_bytes - first * size)))
            checksums = array("I", [crc32(block[at : at + size]) for at in range(0, len(block), size)])
            found[first : first + len(checksums)] = checksums
        return found

    def take_pages(self, numbers: Iterable[int]) -> None:
        """Count pages of the file as read. Raises CorruptionError if one of them was read before."""
        read_flags = self._read_flags
        for number in numbers:
            if read_flags[number]:
                raise self.damaged(f"page {number} is in two places")
            read_flags[number] = 1

    def fetch_pages(self, numbers: Iterable[int]) -> None:
        """Ask the kernel for these pages, with one request for each run of neighbours."""
        ascending = sorted(number for number in numbers if number <= self.meta.last_page)
        for _, numbered in groupby(enumerate(ascending), lambda pair: pair[1] - pair[0]):
            run = list(numbered)
            fetch(self._descriptor, run[0][1] * self._page_bytes, len(run) * self._page_bytes)

    def unchecked_page(self, number: int) -> Page:
        """Raises: CorruptionError, StorageError, struct.error."""
        return Page(self._read(min(number, self.meta.last_page) * self._page_bytes, self._page_bytes))

    def unchecked_tree(self, name: bytes) -> Tree:
        """Return the header of a named database; all of them fit on one page. Also raises ValueError."""
        main = self.unchecked_page(self.meta.main.root)
        return main.subtree(main.keys.index(name))

    def free_bytes(self, number: int) -> int:
        """Return the unused space of a branch or a leaf that was not checked. Raises as `unchecked_page` does."""
        *_, lower, upper = _HEADER.unpack(self._read(number * self._page_bytes, _HEADER_BYTES))
        return int(upper - lower)

    def _fetch(self, block: int) -> None:
        if block * _BLOCK_BYTES < self.used_bytes:  # A damaged page can name a block beyond the end.
            fetch(self._descriptor, block * _BLOCK_BYTES, _BLOCK_BYTES)

    def page(self, number: int, kind: int) -> bytes:
        """Return a page of a tree. Raises CorruptionError unless it is of the expected `kind`, such as a leaf."""
        self._mark_as_read(number, 1)
        data = self._read(number * self._page_bytes, self._page_bytes)
        found, _, flags, _, _ = _HEADER.unpack_from(data)
        if found != number or flags != kind:
            raise self.damaged(f"page {number} says it is page {found} of kind {flags:#x}, not of kind {kind:#x}")
        return data

    def overflow(self, number: int, size: int) -> tuple[bytes, int]:
        """Read a value that is too large for a single page. Return the value, and the number of its pages."""
        pages = (_HEADER_BYTES + size - 1) // self._page_bytes + 1
        self._mark_as_read(number, pages)
        data = self._read(number * self._page_bytes, _HEADER_BYTES + size)
        found, _, flags, count = _OVERFLOW_HEADER.unpack_from(data)
        # A value that shrinks within a transaction keeps its pages (`mdb_cursor_put` in mdb.c).
        if (found, flags) != (number, _OVERFLOW) or count < pages:
            raise self.damaged(f"page {number} is not the first of {pages} pages of a large value")
        if count > pages:
            self._mark_as_read(number + pages, count - pages)
        return data[_HEADER_BYTES:], count

    @cached_property
    def _read_flags(self) -> bytearray:
        """1 for each page that was read."""
        return bytearray(self.meta.last_page + 1)

    def _mark_as_read(self, number: int, count: int) -> None:
        if not _META_PAGES <= number <= len(self._read_flags) - count or any(self._read_flags[number : number + count]):
            raise self.damaged(f"page {number} is in two places, or beyond the end")
        self._read_flags[number : number + count] = b"\1" * count

    def _read(self, offset: int, size: int) -> bytes:
        try:
            data = os.pread(self._descriptor, size, offset)
        except OSError as error:
            raise StorageError(f"cannot read {self.path}: {error.strerror}") from error
        if len(data) < size:
            raise self.damaged(f"it ends within the page at {offset}")
        return data


class Walk:
    """Reads one B-tree of the file, and counts its pages and entries. Damage can also raise struct.error."""

    def __init__(self, file: PageFile, tree: Tree, flags: int = 0) -> None:
        self._file = file
        self.tree = tree
        self._flags = flags
        self._branches = self._leaves = self._overflow = self._entries = 0
        self.large: list[bytes] = []
        """The locations of the large values that the leaves refer to, as `_LARGE` and the key."""

    def records(self) -> Iterator[list[Pair]]:
        file, tree = self._file, self.tree
        for leaf in file.in_order(list(self.descend((tree.root, None, None), tree.depth)), itemgetter(0)):
            yield from self.leaf(*leaf)
        large = file.in_order(self.large, self.first_page)
        while pairs := [self.large_value(place)[0] for place in islice(large, _LARGE_AT_A_TIME)]:
            yield pairs

    @staticmethod
    def first_page(place: bytes) -> int:
        number: int = _LARGE.unpack_from(place)[0]
        return number

    def large_value(self, place: bytes) -> tuple[Pair, range]:
        """Return a record of `large`, and its pages."""
        number, size = _LARGE.unpack_from(place)
        value, pages = self._file.overflow(number, size)
        self._overflow += pages
        self._entries += 1
        return (place[_LARGE.size :], value), range(number, number + pages)

    def add_branch(self, *, pages: int, leaves: int, entries: int) -> None:
        """Count a lowest branch that another walk has read. `pages` includes it, its leaves and their large values."""
        self._branches += 1
        self._leaves += leaves
        self._overflow += pages - leaves - 1
        self._entries += entries

    def finish(self) -> None:
        tree = self.tree
        if tree.entries != self._entries:
            raise self._file.damaged(f"a tree has {self._entries} entries, not {tree.entries}")
        # LMDB's page count is wrong for a tree in which a key once had so many values that they needed a tree of their
        # own.
        said = (tree.branch_pages, tree.leaf_pages, tree.overflow_pages)
        found = (self._branches, self._leaves, self._overflow)
        if said != found and not tree.flags & DUPLICATES:
            raise self._file.damaged(f"a tree has {found} branches, leaves and overflow pages, not {said}")

    def descend(self, subtree: Subtree, depth: int) -> Iterator[Subtree]:
        """Yield the pages `depth - 1` levels below this one, unread. A key must be at least `low`, and below `high`."""
        if depth == 1:
            yield subtree
            return
        number, low, high = subtree
        self._branches += 1
        data = self._file.page(number, _BRANCH)
        pointers, used_bytes = _pointers(data)
        keys, children = [], []
        for offset in pointers:
            size_low, size_high, flags, key_bytes = _unpack_node(data, offset)
            used_bytes -= _NODE_BYTES + key_bytes + 1 & ~1
            keys.append(data[offset + _NODE_BYTES : offset + _NODE_BYTES + key_bytes])
            children.append(size_low | size_high << 16 | flags << 32)
        if used_bytes or not children:
            raise self._file.damaged(f"the nodes of page {number} do not fill it")
        bounds = [low, *keys[1:], high]  # LMDB does not use the first key of a branch page.
        for index, child in enumerate(children):
            yield from self.descend((child, bounds[index], bounds[index + 1]), depth - 1)

    def leaf(self, number: int, low: bytes | None, high: bytes | None) -> Iterator[list[Pair]]:
        self._leaves += 1
        file, usual = self._file, self._flags
        data = file.page(number, _LEAF)
        pointers, used_bytes = _pointers(data)
        pairs: list[Pair] = []
        keys: list[bytes] = []
        for offset in pointers:
            size_low, size_high, flags, key_bytes = _unpack_node(data, offset)
            middle = offset + _NODE_BYTES + key_bytes
            end = middle + (size_low | size_high << 16)
            key = data[offset + _NODE_BYTES : middle]
            keys.append(key)
            if flags == usual:
                pairs.append((key, data[middle:end]))
            elif flags == _BIG:
                self.large.append(_LARGE.pack(_NUMBER.unpack_from(data, middle)[0], end - middle) + key)
                end = middle + _NUMBER.size
            else:
                yield pairs
                self._entries += len(pairs)
                pairs = []
                yield from self._duplicates(key, data[middle:end], flags)
            used_bytes -= end - offset + 1 & ~1
        if used_bytes:
            raise file.damaged(f"the nodes of page {number} do not fill it")
        self._check_order(number, keys, low, high)
        self._entries += len(pairs)
        yield pairs

    def _check_order(self, number: int, keys: list[bytes], low: bytes | None, high: bytes | None) -> None:
        if self.tree.flags & INTEGER_KEYS:
            keys = [key[::-1] for key in keys]
            low, high = low and low[::-1], high and high[::-1]
        if any(map(bytes.__ge__, keys, keys[1:])):
            raise self._file.damaged(f"the keys of page {number} do not ascend")
        if keys and ((low is not None and keys[0] < low) or (high is not None and keys[-1] >= high)):
            raise self._file.damaged(f"page {number} holds a key outside the range of its parent pages")

    def _duplicates(self, key: bytes, data: bytes, flags: int) -> Iterator[list[Pair]]:
        """Yield the values of a key that has several. LMDB stores them in a small page inside the key's node, or in a
        separate tree.
        """
        if not self.tree.flags & DUPLICATES:
            raise self._file.damaged(f"the node of {key!r} is of kind {flags:#x}")
        if flags == _DUPLICATES | _SUBTREE:
            if len(data) != _TREE.size:
                raise self._file.damaged(f"the values of {key!r} have a record of {len(data)} bytes")
            tree = Tree(*_TREE.unpack(data))
            self._entries += tree.entries
            for leaf in self._file.leaves(tree._replace(flags=0)):
                yield [(key, value) for value, _ in leaf]
            return
        kind = _HEADER.unpack_from(data)[2]
        if flags != _DUPLICATES or kind != _SUBPAGE:
            raise self._file.damaged(f"the values of {key!r} are of kind {kind:#x}")
        pointers, used_bytes = _pointers(data)
        values = []
        for offset in pointers:
            size_low, size_high, node_flags, key_bytes = _unpack_node(data, offset)
            end = offset + _NODE_BYTES + key_bytes
            values.append(data[offset + _NODE_BYTES : end])
            used_bytes -= end - offset + 1 & ~1
            if size_low or size_high or node_flags:
                raise self._file.damaged(f"a value of {key!r} has a value")
        if used_bytes or any(map(bytes.__ge__, values, values[1:])):
            raise self._file.damaged(f"the values of {key!r} do not ascend")
        self._entries += len(values)
        yield [(key, value) for value in values]


def _pointers(data: bytes) -> tuple[tuple[int, ...], int]:
    """Return the positions of a page's nodes (LMDB's records), and their total size. The nodes fill the end of the
    page.
    """
    _, _, _, lower, upper = _HEADER.unpack_from(data)
    count = lower - _HEADER_BYTES >> 1
    pointers = struct.unpack_from(f"<{count}H", data, _HEADER_BYTES)
    if upper < lower or min(pointers, default=len(data)) != upper:
        raise struct.error(f"nodes from {lower} and {upper} on")
    return pointers, len(data) - upper
