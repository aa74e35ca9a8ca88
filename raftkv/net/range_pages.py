"""Reads a long range in pages at one revision. The Python client, the commands and the backup share this rule. No I/O.

The first response sets the revision, so all pages together are a consistent snapshot however long reading takes. The
number of keys per page adapts to the size of the keys and values, and shrinks if a server has no memory for a page.

A server counts all keys in a requested range, even if few fit into the response. Each page after the first is therefore
requested from a *subrange* of several pages, whose end is estimated from the keys of the previous page. If a subrange
ends before a page is full, the next page begins with the next subrange.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol

from raftkv.errors import Compacted, ResourceExhausted
from raftkv.pb.key_ranges import WHOLE_END, prefix_end
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

PAGE_MAX: Final = 10_000
FIRST_KEYS: Final = 64
"""Keys in the first page of `pages_of`, before the size of the values is known."""
RESTARTS_MAX: Final = 3
"""How often a read of the current revision begins again because a compaction has overtaken it."""
_PAGE_BYTES: Final = 4 << 20
_GROWTH_MAX: Final = 4
_SHRINKING: Final = 16
_SUBRANGE_PAGES: Final = 8
_COMPARED_BYTES: Final = 8
"""To estimate the distance between two keys, this number of bytes after their common prefix is compared."""

Read = Callable[[RangeRequest], RangeResponse]


class _Keyed(Protocol):
    @property
    def key(self) -> bytes: ...


class PagePlan:
    """Decides which pages of a range to request, and with how many keys.

    Args:
        request: for the whole range. The plan changes it.
        page: keys in the first page.
        is_divisible: whether the keys arrive in ascending order. Otherwise, there is only one page.

    Attributes:
        revision: that of all pages; not positive until the first response, unless the request names one.
        is_done: whether the last page was read.
    """

    def __init__(self, request: RangeRequest, page: int, *, is_divisible: bool) -> None:
        self.revision = request.revision
        self.is_done = False
        self._request = request
        self._left = request.limit if request.limit > 0 else None
        self._page = page
        self._is_divisible = is_divisible
        self._end = request.range_end
        self._common = b""
        """Common prefix of the keys in the last full page. It is shortened to find where the next request can end."""
        self._step = 1

    def next_request(self) -> RangeRequest:
        """Return the request for the next page, which is valid until the plan is used again."""
        assert not self.is_done, "the last page was read"
        request = self._request
        if self._is_divisible:
            request.limit, request.revision = self._page, self.revision
            if self._left is not None and self._left <= self._page:
                request.limit, request.range_end = self._left, self._end  # Its `more` must cover the whole range.
        return request

    def shrink(self) -> bool:
        """Ask for fewer keys, because a server has refused the page. Returns False if that is impossible."""
        if not self._is_divisible or self._request.limit == 1:
            return False
        self._page = max(1, self._request.limit // _SHRINKING)
        return True

    def record(
        self, items: Sequence[_Keyed], *, revision: int, more: bool, size: int, growth_max: float = math.inf
    ) -> None:
        """Process a page of `size` bytes. The next one has at most `growth_max` times as many keys."""
        if self.revision <= 0:
            self.revision = revision
        if self._left is not None:
            self._left -= len(items)
        request = self._request
        if not self._is_divisible or self._left == 0:
            self.is_done = True
        elif more and items:
            first, last = items[0].key, items[-1].key
            request.key = last + b"\0"
            differing = (at for at, (one, other) in enumerate(zip(first, last, strict=False)) if one != other)
            self._common, self._step = first[: next(differing, len(first))], 1
            self._set_end(_estimate_subrange_end(first, last, len(self._common)))
            growth = min(growth_max, _GROWTH_MAX, _PAGE_BYTES / max(size, 1))
            self._page = max(1, min(int(len(items) * growth), PAGE_MAX))
        elif request.range_end == self._end:
            self.is_done = True
        else:
            request.key = request.range_end
            while (end := prefix_end(self._common)) != WHOLE_END and end <= request.key:
                self._common, self._step = self._common[: -self._step], 2 * self._step
            self._set_end(end)

    def _set_end(self, end: bytes) -> None:
        """End the next request at `end`, or at the end of the whole range if that comes first."""
        is_open = self._end == WHOLE_END
        self._request.range_end = self._end if end == WHOLE_END or not (is_open or end < self._end) else end


def _estimate_subrange_end(first: bytes, last: bytes, common: int) -> bytes:
    """Estimate the key `_SUBRANGE_PAGES` pages ahead, from the first and the last key of the current page."""
    here, there = (
        int.from_bytes(key[common:][:_COMPARED_BYTES].ljust(_COMPARED_BYTES, b"\0")) for key in (first, last)
    )
    behind = there + _SUBRANGE_PAGES * max(there - here, 1)
    if behind >= 1 << 8 * _COMPARED_BYTES:
        return prefix_end(last[:common])
    return last[:common] + behind.to_bytes(_COMPARED_BYTES)


def pages_of(read: Read, whole: RangeRequest) -> Iterator[RangeResponse]:
    """Yield the responses for all pages of a range. Only the first has the `count` of the whole range."""
    request = RangeRequest()
    request.CopyFrom(whole)
    is_ascending = whole.sort_target == RangeRequest.KEY and whole.sort_order != RangeRequest.DESCEND
    plan = PagePlan(request, FIRST_KEYS, is_divisible=is_ascending and bool(whole.range_end) and not whole.count_only)
    while not plan.is_done:
        try:
            page = read(plan.next_request())
        except ResourceExhausted:
            if not plan.shrink():
                raise
        else:
            plan.record(page.kvs, revision=page.header.revision, more=page.more, size=page.ByteSize())
            yield page


def read_in_pages(read: Read, request: RangeRequest) -> RangeResponse:
    """Return the same response as `read(request)`, although no member has to hold all of it."""
    for _ in range(0 if request.revision > 0 else RESTARTS_MAX):
        try:
            return _joined(pages_of(read, request))
        except Compacted:
            continue
    return _joined(pages_of(read, request))


def _joined(pages: Iterator[RangeResponse]) -> RangeResponse:
    found = next(pages)
    for page in pages:
        found.kvs.extend(page.kvs)
        found.more = page.more
    return found
