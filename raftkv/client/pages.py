"""Reads a long range in pages at one revision, and decides which page to request next.

The first response sets the revision, so all pages together are a consistent snapshot however long reading takes. The
number of keys per page adapts to the size of the keys and values.

The first page is an ordinary request, because most ranges are short. Later pages use `RangeStream` if the server has
it. They can then be larger, because the server reads and sends a stream in steps.

A server counts all keys in a requested range, even if few fit into the response. Each page is therefore requested from
a *subrange* of several pages, whose end is estimated from the keys of the previous page. If a subrange ends before a
page is full, the next page begins with the next subrange.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

from raftkv.client import calls
from raftkv.client.operation import Operation
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.pb.key_ranges import WHOLE_END, prefix_end

PAGE_FIRST: Final = 256
PAGE_MAX: Final = 10_000
_PAGE_BYTES: Final = 4 << 20
_PAGE_S: Final = 1.0  # Target duration of a request over a slow connection, which is shorter than any sensible timeout.
_GROWTH_MAX: Final = 4
_SHRINKING: Final = 16
_STRETCH_PAGES: Final = 8
_COMPARED_BYTES: Final = 8
"""To estimate the distance between two keys, the client compares this number of bytes after their common prefix."""


class Pages:
    """Decides which pages of a range to request, and with how many keys.

    Attributes:
        revision: revision at which all pages are read; 0 until the first response, unless the caller has requested a
            revision.
    """

    def __init__(
        self, request: rpc_pb2.RangeRequest, *, page: int = PAGE_FIRST, now: Callable[[], float] = time.monotonic
    ) -> None:
        self.revision = request.revision
        self._request = request
        self._left = request.limit or None
        self._page = page
        self._done = False
        self._is_long = False
        self._now = now
        self._asked_at = now()
        self._end = request.range_end
        self._common = b""
        """Common prefix of the keys in the last full page. It is shortened to find where the next request can end."""
        self._step = 1
        # Read the range page by page only if the keys arrive in ascending order. Each page then starts after the last
        # key of the previous page.
        self._paged = request.sort_order == rpc_pb2.RangeRequest.NONE

    @property
    def is_done(self) -> bool:
        """Whether the last page was read."""
        return self._done

    def next_page(self) -> Operation[RangeResult] | None:
        """Return the request for the next page; None after the last page."""
        if self._done:
            return None
        if self._paged:
            self._request.limit = self._page if self._left is None else min(self._page, self._left)
            self._request.revision = self.revision
        self._asked_at = self._now()
        return calls.long_range_page(self._request) if self._is_long else calls.range_page(self._request)

    async def read(self, perform: Callable[[Operation[RangeResult]], Awaitable[RangeResult]]) -> tuple[KeyValue, ...]:
        """Return the items of the next page. If a server has no memory for it, ask for fewer keys."""
        while True:
            page = self.next_page()
            assert page is not None, "the last page was read"
            try:
                return self.got(await perform(page))
            except ResourceExhausted:
                if not self._paged or self._request.limit == 1:
                    raise
                self._page, self._is_long = max(1, self._request.limit // _SHRINKING), True

    def got(self, result: RangeResult) -> tuple[KeyValue, ...]:
        """Process a response that contains one page, and return the items of this page."""
        items = result.items
        self.revision = self.revision or result.revision
        if self._left is not None:
            self._left -= len(items)
        request = self._request
        if not self._paged or self._left == 0:
            self._done = True
        elif result.more and items:
            first, last = items[0].key, items[-1].key
            request.key = last + b"\0"
            differing = (at for at, (one, other) in enumerate(zip(first, last, strict=False)) if one != other)
            self._common, self._step = first[: next(differing, len(first))], 1
            self._set_end(_some_pages_behind(first, last, len(self._common)))
            size = sum(len(item.key) + len(item.value) for item in items)
            self._page = _next_size(len(items), size, self._now() - self._asked_at)
            self._is_long = True
        elif request.range_end == self._end:
            self._done = True
        else:
            request.key = request.range_end
            while (end := prefix_end(self._common)) != WHOLE_END and end <= request.key:
                self._common, self._step = self._common[: -self._step], 2 * self._step
            self._set_end(end)
        return items

    def _set_end(self, end: bytes) -> None:
        """End the next request at `end`, or at the end of the whole range if that comes first."""
        is_open = self._end == WHOLE_END
        self._request.range_end = self._end if end == WHOLE_END or not (is_open or end < self._end) else end


def _some_pages_behind(first: bytes, last: bytes, common: int) -> bytes:
    """Estimate the key `_STRETCH_PAGES` pages ahead, from the first and the last key of the current page."""
    here, there = (
        int.from_bytes(key[common:][:_COMPARED_BYTES].ljust(_COMPARED_BYTES, b"\0")) for key in (first, last)
    )
    behind = there + _STRETCH_PAGES * max(there - here, 1)
    if behind >= 1 << 8 * _COMPARED_BYTES:
        return prefix_end(last[:common])
    return last[:common] + behind.to_bytes(_COMPARED_BYTES)


def _next_size(count: int, size: int, took_s: float) -> int:
    """Return the number of keys for the next page, given the key count, size and duration of the previous page."""
    growth = min(_GROWTH_MAX, _PAGE_BYTES / max(size, 1), _PAGE_S / max(took_s, 1e-3))
    return max(1, min(int(count * growth), PAGE_MAX))
