"""The status of a gRPC call, from the server or from a proxy in its place."""

from __future__ import annotations

import pytest

from raftkv.errors import Code, Outcome
from raftkv.net.grpc_status import End, end_in_headers
from raftkv.net.http2.hpack import Fields


def answer(status: int, **fields: str) -> Fields:
    named = tuple((name.replace("_", "-").encode(), value.encode()) for name, value in fields.items())
    return ((b":status", str(status).encode()), *named)


@pytest.mark.parametrize("http_status", [200, 204, 400, 404, 503])
@pytest.mark.parametrize("code", [Code.FAILED_PRECONDITION, Code.NOT_FOUND, Code.UNAVAILABLE])
def test_grpc_status_takes_precedence_over_the_http_status(http_status: int, code: Code) -> None:
    end = end_in_headers(answer(http_status, grpc_status=str(int(code)), grpc_message="not now"))

    assert end is not None
    assert (end.code, end.message) == (code, "not now")


@pytest.mark.parametrize(
    ("http_status", "code"),
    [
        (400, Code.INTERNAL),
        (401, Code.UNAUTHENTICATED),
        (403, Code.PERMISSION_DENIED),
        (404, Code.UNIMPLEMENTED),
        (429, Code.UNAVAILABLE),
        (502, Code.UNAVAILABLE),
        (503, Code.UNAVAILABLE),
        (504, Code.UNAVAILABLE),
        (500, Code.UNKNOWN),
        (302, Code.UNKNOWN),
    ],
)
def test_an_http_status_without_grpc_status_is_translated(http_status: int, code: Code) -> None:
    end = end_in_headers(answer(http_status))

    assert end is not None
    assert end.code is code
    assert str(http_status) in end.message


def test_an_html_page_of_a_proxy_is_an_error() -> None:
    end = end_in_headers(answer(200, content_type="text/html"))

    assert end is not None
    assert (end.code, "text/html" in end.message) == (Code.UNKNOWN, True)


@pytest.mark.parametrize(
    "content_type", ["application/grpc", "application/grpc+proto", "Application/gRPC;charset=utf-8"]
)
def test_response_headers_without_grpc_status_do_not_end_a_call(content_type: str) -> None:
    assert end_in_headers(answer(200, content_type=content_type)) is None


@pytest.mark.parametrize("unreadable", ["", "-1", "five", "9" * 5_000])
def test_an_unreadable_grpc_status_is_an_unknown_error(unreadable: str) -> None:
    end = end_in_headers(answer(200, grpc_status=unreadable))

    assert end is not None
    assert end.code is Code.UNKNOWN


@pytest.mark.parametrize(
    ("end", "outcome"),
    [
        (End(Code.NOT_FOUND, "etcdserver: requested lease not found"), Outcome.NOT_APPLIED),
        (End(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"), Outcome.NOT_APPLIED),
        (End(Code.UNKNOWN, "etcdserver: too many requests"), Outcome.NOT_APPLIED),
        (End(Code.UNKNOWN, "etcdserver: request timed out"), Outcome.UNKNOWN),
        (End(Code.UNAVAILABLE, declared="not-applied"), Outcome.NOT_APPLIED),
        (End(Code.UNAVAILABLE, was_refused=True), Outcome.NOT_APPLIED),
        (End(Code.FAILED_PRECONDITION, declared="unknown"), Outcome.UNKNOWN),
        (End(Code.RESOURCE_EXHAUSTED, "grpc: trying to send message larger than max"), Outcome.UNKNOWN),
        *((End(code), Outcome.UNKNOWN) for code in (Code.CANCELLED, Code.UNKNOWN, Code.ABORTED, Code.INTERNAL)),
        *((End(code), Outcome.UNKNOWN) for code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.DATA_LOSS)),
    ],
)
def test_a_failed_write_might_have_been_applied_unless_the_status_rules_it_out(end: End, outcome: Outcome) -> None:
    assert end.outcome is outcome


@pytest.mark.parametrize(
    ("code", "text"),
    [(Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"), (Code.UNKNOWN, "not a primary lessor")],
)
def test_a_refusal_by_one_member_of_etcd_can_be_sent_to_another(code: Code, text: str) -> None:
    end = End(code, text)

    assert (end.code, end.outcome) == (Code.UNAVAILABLE, Outcome.NOT_APPLIED)
