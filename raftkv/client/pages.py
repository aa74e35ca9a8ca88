"""The client's requests for the pages of a long range; `raftkv.net.range_pages` chooses them.

The first page is an ordinary request, because most ranges are short. Later pages use `RangeStream` if the server has
it, because the server reads and sends a stream in steps.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

from raftkv.client import calls
from raftkv.client.operation import Operation
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import ResourceExhausted
from raftkv.net.range_pages import PagePlan
from raftkv.pb import rpc_pb2

PAGE_FIRST: Final = 256
"""Number of keys in the first page."""
_PAGE_S: Final = 1.0  # Target duration of a request over a slow connection, which is shorter than any sensible timeout.


class Pages:
    """The pages of one range."""

    def __init__(
        self, request: rpc_pb2.RangeRequest, *, page: int = PAGE_FIRST, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._plan = PagePlan(request, page, is_divisible=request.sort_order == rpc_pb2.RangeRequest.NONE)
        self._is_long = False
        self._now = now
        self._asked_at = now()

    @property
    def revision(self) -> int:
        """The revision at which all pages are read; 0 until the first response, unless the caller has requested one."""
        return self._plan.revision

    @revision.setter
    def revision(self, revision: int) -> None:
        self._plan.revision = revision

    @property
    def is_done(self) -> bool:
        """Whether the last page was read."""
        return self._plan.is_done

    def next_page(self) -> Operation[RangeResult] | None:
        """Return the request for the next page; None after the last page."""
        if self.is_done:
            return None
        request = self._plan.next_request()
        self._asked_at = self._now()
        return calls.long_range_page(request) if self._is_long else calls.range_page(request)

    async def read(self, perform: Callable[[Operation[RangeResult]], Awaitable[RangeResult]]) -> tuple[KeyValue, ...]:
        """Return the items of the next page. If a server has no memory for it, ask for fewer keys."""
        while True:
            page = self.next_page()
            assert page is not None, "the last page was read"
            try:
                return self.got(await perform(page))
            except ResourceExhausted:
                if not self._plan.shrink():
                    raise
                self._is_long = True

    def got(self, result: RangeResult) -> tuple[KeyValue, ...]:
        """Process a response that contains one page, and return the items of this page."""
        items = result.items
        size = sum(len(item.key) + len(item.value) for item in items) if result.more else 0
        growth_max = _PAGE_S / max(self._now() - self._asked_at, 1e-3)
        self._plan.record(items, revision=result.revision, more=result.more, size=size, growth_max=growth_max)
        self._is_long = True
        return items
