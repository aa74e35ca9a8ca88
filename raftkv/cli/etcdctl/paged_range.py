"""Reads a range in pages at one revision, so that no member has to hold all of it, and joins them into one response."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.errors import Compacted, ResourceExhausted
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

FIRST_KEYS: Final = 64
"""Keys in the first page, before the size of the values is known."""
PAGE_BYTES: Final = 8 << 20
GROWTH_MAX: Final = 16
PAGE_KEYS_MAX: Final = 50_000
RESTARTS_MAX: Final = 3
"""How often a read of the current revision begins again because a compaction has overtaken it."""

Read = Callable[[RangeRequest], RangeResponse]


def read_in_pages(read: Read, request: RangeRequest) -> RangeResponse:
    """Return the same response as `read(request)`. Only ranges in the order of their keys can be divided."""
    is_ascending = request.sort_target == RangeRequest.KEY and request.sort_order != RangeRequest.DESCEND
    if not request.range_end or request.count_only or not is_ascending:
        return read(request)
    for _ in range(0 if request.revision > 0 else RESTARTS_MAX):
        try:
            return _joined_pages(read, request)
        except Compacted:
            continue
    return _joined_pages(read, request)


def _joined_pages(read: Read, whole: RangeRequest) -> RangeResponse:
    request = RangeRequest()
    request.CopyFrom(whole)
    request.limit = min(whole.limit, FIRST_KEYS) if whole.limit > 0 else FIRST_KEYS
    found = page = _page(read, request)
    if whole.revision <= 0:
        request.revision = found.header.revision
    while page.more and page.kvs and len(found.kvs) != whole.limit:
        count = len(page.kvs)
        fitting = max(1, min(count * PAGE_BYTES // page.ByteSize(), count * GROWTH_MAX, PAGE_KEYS_MAX))
        request.limit = min(fitting, whole.limit - len(found.kvs)) if whole.limit > 0 else fitting
        request.key = page.kvs[-1].key + b"\0"
        page = _page(read, request)
        found.kvs.extend(page.kvs)
    found.more = page.more
    return found


def _page(read: Read, request: RangeRequest) -> RangeResponse:
    """If large values follow small ones, a page can be too large for the member. It is then read with fewer keys."""
    while True:
        try:
            return read(request)
        except ResourceExhausted:
            if request.limit == 1:
                raise
            request.limit = max(1, request.limit // GROWTH_MAX)
