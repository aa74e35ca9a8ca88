"""Reads a database file of bbolt, the B+tree in which etcd stores its data.

    page     │ id 8 │ flags 2 │ count 2 │ overflow 4 │ elements, or meta │ keys and values │    `overflow` more pages
    meta     │ magic 4 │ version 4 │ page size 4 │ flags 4 │ root bucket 16 │ free list 8 │ pages 8 │ txid 8 │ FNV-1a 8 │
    branch   │ position 4 │ key size 4 │ child page 8 │              a position counts from its element
    leaf     │ flags 4 │ position 4 │ key size 4 │ value size 4 │
    bucket   │ root page 8 │ sequence 8 │                            with root page 0, a leaf page follows inline

Numbers are little-endian. Pages 0 and 1 are meta pages, and the valid one with the higher txid is used. The values of
the root bucket are the named buckets. Only meta pages have a checksum, so every position is checked before it is used.
Memory use does not depend on the size of the file.

Source: go.etcd.io/bbolt, format version 2.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raftkv.errors import CorruptionError

MAGIC: Final = struct.pack("<I", 0xED0CDAED)
"""The four bytes after the header of a meta page."""
RECORD_BYTES_MAX: Final = 256 << 20
"""Limit that keeps a damaged size field from exhausting the memory. It is far above etcd's default limit for a
request, 1.5 MiB.
"""

_VERSION: Final = 2
_PAGE_SIZES: Final = tuple(1024 << shift for shift in range(7))
_DEPTH_MAX: Final = 64
_BRANCH_FLAG, _LEAF_FLAG = 0x01, 0x02
_BUCKET_FLAG: Final = 0x01

_PAGE = struct.Struct("<QHHI")
_META = struct.Struct("<4sII4xQ16xQQQ")
_BRANCH = struct.Struct("<8xQ")
_LEAF = struct.Struct("<IIII")
_BUCKET = struct.Struct("<Q8x")


class _Meta(NamedTuple):
    txid: int
    page_bytes: int
    root: int
    pages: int


class _Span(NamedTuple):
    """A part of the file: a page with its overflow, or a value."""

    start: int
    size: int


class BboltFile:
    """The buckets of an open file. All methods raise CorruptionError if its structure is damaged."""

    def __init__(self, file: BinaryIO, path: Path) -> None:
        self._descriptor = file.fileno()
        self._path = path
        metas = [meta for start in (0, *_PAGE_SIZES) if (meta := self._meta_at(start))]
        if not metas:
            raise self.damaged("it has no valid meta page")
        self._meta = max(metas)
        self.size = self._meta.pages * self._meta.page_bytes
        missing = self.size - os.fstat(self._descriptor).st_size
        if missing > 0:
            raise CorruptionError(f"{path} is truncated: it ends {missing} bytes early")

    def damaged(self, what: str) -> CorruptionError:
        return CorruptionError(f"{self._path} is damaged: {what}")

    def has(self, bucket: bytes) -> bool:
        return self._root_of(bucket) is not None

    def records(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a bucket in the order of the keys; nothing if there is no such bucket."""
        root = self._root_of(bucket)
        for flags, key, value in () if root is None else self._elements(root):
            if flags:
                raise self.damaged(f"the bucket {bucket.decode()} contains another bucket")
            yield key, self._read(value)

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        """Return one value of a small bucket."""
        return next((value for found, value in self.records(bucket) if found == key), None)

    def _meta_at(self, start: int) -> _Meta | None:
        data = os.pread(self._descriptor, _META.size, start + _PAGE.size)
        if len(data) < _META.size:
            return None
        magic, version, page_bytes, root, pages, txid, checksum = _META.unpack(data)
        is_valid = magic == MAGIC and version == _VERSION and checksum == _fnv1a(data[:-8])
        is_placed = page_bytes in _PAGE_SIZES and start in (0, page_bytes)
        return _Meta(txid, page_bytes, root, pages) if is_valid and is_placed else None

    def _root_of(self, bucket: bytes) -> _Span | None:
        for flags, name, value in self._elements(self._page(self._meta.root)):
            if flags != _BUCKET_FLAG or value.size < _BUCKET.size:
                raise self.damaged("its root contains something other than buckets")
            if name == bucket:
                (root,) = _BUCKET.unpack(self._read(_Span(value.start, _BUCKET.size)))
                return self._page(root) if root else _Span(value.start + _BUCKET.size, value.size - _BUCKET.size)
        return None

    def _elements(self, root: _Span) -> Iterator[tuple[int, bytes, _Span]]:
        """Yield the flags, the key and the location of the value of each record in a tree."""
        previous = b""
        for leaf, table in self._leaves(root):
            for number, (flags, position, key_bytes, value_bytes) in enumerate(_LEAF.iter_unpack(table)):
                offset = _PAGE.size + number * _LEAF.size + position
                if offset + key_bytes + value_bytes > leaf.size:
                    raise self.damaged(f"a record exceeds its page at offset {leaf.start}")
                key = self._read(_Span(leaf.start + offset, key_bytes))
                if key <= previous:
                    raise self.damaged(f"the keys are out of order at offset {leaf.start}")
                previous = key
                yield flags, key, _Span(leaf.start + offset + key_bytes, value_bytes)

    def _leaves(self, root: _Span) -> Iterator[tuple[_Span, bytes]]:
        """Yield the leaf pages of a tree from left to right, each with its table of elements."""
        branches: list[Iterator[_Span]] = [iter((root,))]
        visits = 0
        while branches:
            if (page := next(branches[-1], None)) is None:
                branches.pop()
                continue
            visits += 1
            if visits > self._meta.pages or len(branches) > _DEPTH_MAX:
                raise self.damaged("its pages form no tree")
            _, flags, count, _ = _PAGE.unpack(self._read(_Span(page.start, _PAGE.size)))
            if flags not in (_BRANCH_FLAG, _LEAF_FLAG) or _PAGE.size + count * _LEAF.size > page.size:
                raise self.damaged(f"the page at offset {page.start} is neither a branch nor a leaf")
            table = self._read(_Span(page.start + _PAGE.size, count * _LEAF.size))
            if flags == _LEAF_FLAG:
                yield page, table
            else:
                branches.append(self._page(child) for (child,) in _BRANCH.iter_unpack(table))

    def _page(self, number: int) -> _Span:
        page_bytes, pages = self._meta.page_bytes, self._meta.pages
        if not 2 <= number < pages:
            raise self.damaged(f"it has no page {number}")
        found, _, _, overflow = _PAGE.unpack(self._read(_Span(number * page_bytes, _PAGE.size)))
        if found != number or number + overflow >= pages:
            raise self.damaged(f"page {number} has a wrong header")
        return _Span(number * page_bytes, (1 + overflow) * page_bytes)

    def _read(self, span: _Span) -> bytes:
        if span.size > RECORD_BYTES_MAX:
            raise self.damaged(f"a record has {span.size} bytes; allowed: up to {RECORD_BYTES_MAX}")
        data = os.pread(self._descriptor, span.size, span.start)
        if len(data) < span.size:
            raise CorruptionError(f"{self._path} is truncated at offset {span.start + len(data)}")
        return data


def _fnv1a(data: bytes) -> int:
    number = 0xCBF29CE484222325
    for byte in data:
        number = (number ^ byte) * 0x100000001B3 % 2**64
    return number
