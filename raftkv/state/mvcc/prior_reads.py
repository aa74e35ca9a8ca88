"""Caches the values and ranges that were read to estimate a log entry's cost, so that applying it need not read them.

`machine.small_work` makes that estimate, to decide whether the event loop may apply the entry. A value never changes
within its version. A range is valid until one of its keys changes, which `Store.made`, the list of the latest changes,
shows. Both last only until the next entries are applied, so the limit on that cost bounds their memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from raftkv.state.mvcc.validate import FROM_KEY

if TYPE_CHECKING:
    from raftkv.state.mvcc.selection import Slice
    from raftkv.state.mvcc.store import Change


class PriorReads:
    """The methods get the current `Store.made`.

    Attributes:
        values: small stored values, by index entry (`schema.VERSION`).
    """

    __slots__ = ("_ranges", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self._ranges: dict[tuple[bytes, bytes], tuple[Slice, int]] = {}
        """The keys of each range, and the number of changes before they were read."""

    def clear(self) -> None:
        self.values.clear()
        self._ranges.clear()

    def keep_range(self, key: bytes, range_end: bytes, whole: Slice, made: Sequence[Change] | None) -> None:
        if made is not None:
            self._ranges[key, range_end] = whole, len(made)

    def take_range(self, key: bytes, range_end: bytes, made: Sequence[Change] | None) -> Slice | None:
        """Return the current keys of a range; None if they were not read, or might have changed since."""
        kept = self._ranges.pop((key, range_end), None)
        if kept is None or made is None:
            return None
        whole, count = kept
        for change in made[count:]:
            if key <= change.key and (change.key < range_end or range_end == FROM_KEY):
                return None
        return whole
