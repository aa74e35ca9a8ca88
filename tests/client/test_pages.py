"""The requests with which the client reads a long range in pages."""

from __future__ import annotations

import random

import pytest

from raftkv.client import calls
from raftkv.client.operation import LONG_RANGE, RANGE
from raftkv.client.pages import Pages
from raftkv.client.values import KeyValue, RangeResult
from raftkv.net.range_pages import PAGE_MAX
from raftkv.pb import rpc_pb2


def page(keys: list[bytes], *, more: bool, revision: int = 5, size: int = 1) -> RangeResult:
    return RangeResult(revision, tuple(KeyValue(key, b"x" * size, 1, 1, 1) for key in keys), len(keys), more)


def asked(pages: Pages) -> rpc_pb2.RangeRequest:
    operation = pages.next_page()
    assert operation is not None, "there is a page to ask for"
    return rpc_pb2.RangeRequest.FromString(operation.request)


def test_the_first_answer_fixes_the_revision_of_all_pages() -> None:
    pages = Pages(calls.range_request(prefix="k"), page=2)
    assert asked(pages).revision == 0

    pages.got(page([b"k1", b"k2"], more=True, revision=9))

    request = asked(pages)
    assert (request.revision, request.key) == (9, b"k2\0")
    assert b"k2" < request.range_end <= b"l"


@pytest.mark.long
def test_all_pages_have_the_requested_revision() -> None:
    pages = Pages(calls.range_request(prefix="k", revision=3), page=1)

    pages.got(page([b"k1"], more=True, revision=9))

    assert asked(pages).revision == pages.revision == 3


def test_the_limit_of_a_range_applies_to_all_pages_together() -> None:
    pages = Pages(calls.range_request(limit=3), page=2)
    assert asked(pages).limit == 2

    pages.got(page([b"a", b"b"], more=True))
    assert asked(pages).limit == 1
    pages.got(page([b"c"], more=True))

    assert pages.next_page() is None


def test_no_page_is_requested_after_the_last() -> None:
    pages = Pages(calls.range_request())

    pages.got(page([b"a"], more=False))

    assert pages.next_page() is None


def test_the_page_size_adapts_to_the_size_of_values() -> None:
    large, small = Pages(calls.range_request(), page=2), Pages(calls.range_request(), page=2)

    large.got(page([b"a", b"b"], more=True, size=4_000_000))
    small.got(page([b"a", b"b"], more=True, size=1))

    assert asked(large).limit == 1
    assert 2 < asked(small).limit <= PAGE_MAX


def test_the_page_size_adapts_to_a_slow_connection() -> None:
    pages = Pages(calls.range_request(), page=100, now=iter((0.0, 0.0, 4.0, 4.0)).__next__)
    pages.next_page()

    pages.got(page([b"%03d" % number for number in range(100)], more=True))

    assert asked(pages).limit == 25


def test_pages_after_the_first_are_streams_in_key_order_only() -> None:
    long = Pages(calls.range_request(), page=1)
    first = long.next_page()
    long.got(page([b"a"], more=True))
    second = long.next_page()

    assert first is not None
    assert second is not None
    assert (first.kind, second.kind) == (RANGE, LONG_RANGE)


def test_a_sorted_range_is_read_in_one_page() -> None:
    pages = Pages(calls.range_request(sort="mod_revision", descending=True), page=2)

    assert asked(pages).limit == 0
    pages.got(page([b"b", b"a"], more=False))

    assert pages.next_page() is None


def answer(keys: list[bytes], request: rpc_pb2.RangeRequest) -> RangeResult:
    """The response of a server, which looks at every key in the range."""
    found = [key for key in keys if request.key <= key and (request.range_end in (b"\0",) or key < request.range_end)]
    return RangeResult(5, page(found[: request.limit], more=False).items, len(found), len(found) > request.limit)


@pytest.mark.long
@pytest.mark.parametrize("bounds", [{}, {"prefix": "/r"}, {"start": "/r/3", "end": "/r/c/5"}, {"start": "/"}])
def test_pages_contain_every_key_exactly_once(bounds: dict[str, str]) -> None:
    draw = random.Random(7)
    names = [b"%05d" % draw.randrange(30_000) for _ in range(600)] + [
        draw.randbytes(draw.randint(1, 12)) for _ in range(300)
    ]
    keys = sorted({draw.choice([b"", b"/r/", b"/r/a/b/", b"/r/c/", b"\xff\xff"]) + name for name in names})
    request = calls.range_request(**bounds)
    wanted = answer(keys, rpc_pb2.RangeRequest(key=request.key, range_end=request.range_end, limit=10_000)).items

    pages, found = Pages(request, page=7), []
    while (operation := pages.next_page()) is not None:
        found += pages.got(answer(keys, rpc_pb2.RangeRequest.FromString(operation.request)))

    assert found == list(wanted)


@pytest.mark.long
def test_reading_pages_does_not_count_all_remaining_keys_each_time() -> None:
    keys = [b"/pods/%06d" % number for number in range(5_000)]
    pages, counted, asked_for = Pages(calls.range_request(), page=25), 0, 0

    while (operation := pages.next_page()) is not None:
        request = rpc_pb2.RangeRequest.FromString(operation.request)
        request.limit = 25
        result = answer(keys, request)
        counted, asked_for = counted + result.count, asked_for + 1
        pages.got(result)

    assert asked_for < 1.5 * len(keys) / 25
    assert counted < 20 * len(keys), "each page would count half of them"
