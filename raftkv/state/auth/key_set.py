r"""A set of keys, stored as ranges that neither overlap nor touch. A binary search finds whether the set contains a key
or a whole range.

Ranges have the form of etcd's requests: a key and its `range_end`. An empty `range_end` means a single key, and `\0`
means that the range has no upper bound.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable
from itertools import starmap
from operator import itemgetter
from typing import Final

FROM_KEY_ON: Final = b"\0"


class KeySet:
    """An immutable set of keys: the union of the given ranges."""

    __slots__ = ("_borders",)

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        borders: list[bytes] = []
        """The start and the exclusive end of each range, in ascending order. The last end is missing if its range has
        no upper bound.
        """
        for start, end in sorted(map(_bounds, ranges), key=itemgetter(0)):
            if end is not None and end <= start:
                continue
            if borders and start <= borders[-1]:
                last = borders.pop()
                if end is not None:
                    borders.append(max(last, end))
            else:
                borders += [start] if end is None else [start, end]
            if end is None:
                break  # A range without an upper bound also includes all following ranges.
        self._borders = borders

    def holds(self, key: bytes) -> bool:
        """Return whether the set contains a key."""
        return bisect_right(self._borders, key) % 2 == 1

    def covers(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the set contains every key of a range. Of an empty range, only the start is checked."""
        start, end = _bounds((key, range_end))
        at = bisect_right(self._borders, start)
        if at % 2 == 0:
            return False
        return at == len(self._borders) or (end is not None and end <= self._borders[at])

    def covers_all(self, keys: Iterable[bytes], ranges: Collection[tuple[bytes, bytes]]) -> bool:
        """Return whether the set contains all of these keys and ranges."""
        borders = self._borders
        for key in keys:
            if bisect_right(borders, key) % 2 == 0:
                return False
        return not ranges or all(starmap(self.covers, ranges))

    def holds_all(self, next_key: Callable[[bytes], bytes | None]) -> bool:
        """Return whether this set contains every key of another set.

        Only about one key of the other set is read for each range of this set.

        Args:
            next_key: returns the first key of the other set at or after its argument; None if there is none.
        """
        key = next_key(b"")
        while key is not None:
            at = bisect_right(self._borders, key)
            if at % 2 == 0:
                return False
            if at == len(self._borders):
                return True
            key = next_key(self._borders[at])
        return True


def _bounds(one: tuple[bytes, bytes]) -> tuple[bytes, bytes | None]:
    """Return the start and the exclusive end of a range. The end is None if there is no upper bound."""
    key, range_end = one
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == FROM_KEY_ON else range_end


EVERYTHING: Final = KeySet([(b"", FROM_KEY_ON)])
