"""A sorted set of keys, in which the time of a change hardly depends on its size."""

from __future__ import annotations

from bisect import bisect_left
from operator import itemgetter
from typing import Final

CHUNK_KEYS_MAX: Final = 1024

_last_of = itemgetter(-1)


class SortedKeys:
    """The keys are kept in chunks, none of which is empty. With one list, each change could move millions of them."""

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []

    def first_from(self, key: bytes) -> bytes | None:
        """Return the lowest key that is not below `key`."""
        number = bisect_left(self._chunks, key, key=_last_of)
        if number == len(self._chunks):
            return None
        chunk = self._chunks[number]
        return chunk[bisect_left(chunk, key)]

    def add(self, key: bytes) -> None:
        chunks = self._chunks
        if not chunks:
            chunks.append([key])
            return
        number = bisect_left(chunks, key, 0, len(chunks) - 1, key=_last_of)
        chunk = chunks[number]
        position = bisect_left(chunk, key)
        if position == len(chunk) or chunk[position] != key:
            chunk.insert(position, key)
            if len(chunk) > CHUNK_KEYS_MAX:
                chunks[number : number + 1] = chunk[: len(chunk) // 2], chunk[len(chunk) // 2 :]

    def discard(self, first: bytes, last: bytes) -> None:
        """Remove all keys from `first` to `last`, inclusive."""
        chunks, end = self._chunks, last + b"\0"
        number = bisect_left(chunks, first, key=_last_of)
        while number < len(chunks) and (chunk := chunks[number])[0] < end:
            del chunk[bisect_left(chunk, first) : bisect_left(chunk, end)]
            if chunk:
                number += 1
            else:
                del chunks[number]
