"""A simple HTTP/1 client for raftkv and etcd, and comparisons of both."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPResponse
from typing import Any
from urllib.parse import urlsplit

CALL_S = 20.0
IDS = frozenset({"cluster_id", "member_id", "raft_term"})


@dataclass(frozen=True)
class Answer:
    """The response to one request."""

    status: int
    body: bytes
    headers: dict[str, str] = field(compare=False)

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def content_type(self) -> str:
        return self.headers.get("content-type", "")


class Http:
    """One server."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.address = urlsplit(url).netloc

    def ask(
        self, method: str, path: str, body: bytes | str | None = None, headers: dict[str, str] | None = None
    ) -> Answer:
        with self.open(method, path, body, headers) as response:
            return answer_of(response)

    @contextmanager
    def open(
        self, method: str, path: str, body: bytes | str | None = None, headers: dict[str, str] | None = None
    ) -> Iterator[HTTPResponse]:
        """Send a request and return the response before its body is read."""
        connection = HTTPConnection(self.address, timeout=CALL_S)
        raw = body.encode() if isinstance(body, str) else body
        try:
            connection.request(method, path, raw, headers or {})
            yield connection.getresponse()
        finally:
            connection.close()

    def get(self, path: str) -> Answer:
        return self.ask("GET", path)

    def post(self, path: str, value: Any, headers: dict[str, str] | None = None) -> Answer:
        """Post a JSON value, or a text unchanged."""
        return self.ask("POST", path, value if isinstance(value, str | bytes) else json.dumps(value), headers)

    def put_key(self, key: bytes, value: bytes) -> Answer:
        answer = self.post("/v3/kv/put", {"key": b64(key), "value": b64(value)})
        assert answer.status == 200, answer
        return answer

    @property
    def revision(self) -> int:
        answer = self.post("/v3/kv/range", {"key": b64(b"level")})
        return int(answer.json["header"]["revision"])

    def lines(self, path: str, body: str, count: int, headers: dict[str, str] | None = None) -> list[Any]:
        """The first lines of a stream."""
        with self.open("POST", path, body, headers) as response:
            assert response.status == 200, (response.status, response.read())
            return [json.loads(response.readline()) for _ in range(count)]


def answer_of(response: HTTPResponse) -> Answer:
    headers = {name.lower(): value for name, value in response.getheaders()}
    return Answer(response.status, response.read(), headers)


def b64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


MATCHED_TEXTS = ("etcdserver: ", "election: ", "grpc: received message larger")
"""The first words of the errors that clients recognize by their text."""


def error_of(answer: Answer) -> tuple[int, str | None]:
    """The code of an error, and its text if clients match it."""
    message = answer.json["message"]
    return answer.json["code"], message if message.startswith(MATCHED_TEXTS) else None


def masked(value: Any) -> Any:
    """A JSON value without ids."""
    match value:
        case dict():
            return {key: "*" if key in IDS else masked(inner) for key, inner in value.items()}
        case list():
            return [masked(inner) for inner in value]
        case _:
            return value


def shape(value: Any) -> Any:
    """A JSON value with its types instead of its values."""
    match value:
        case dict():
            return {key: shape(inner) for key, inner in value.items()}
        case list():
            return [shape(inner) for inner in value]
        case _:
            return type(value).__name__


@dataclass(frozen=True)
class HttpNodeAndEtcd:
    """A raftkv node and etcd at the same revision. A test changes both alike, so that their revisions stay equal."""

    ours: Http
    theirs: Http

    def level(self) -> None:
        """Write to the server with the lower revision until both are equal."""
        ours, theirs = (http.revision for http in (self.ours, self.theirs))
        for _ in range(abs(ours - theirs)):
            (self.ours if ours < theirs else self.theirs).put_key(b"level", b"")

    def post(self, path: str, value: Any, headers: dict[str, str] | None = None) -> Answer:
        """Post the same to both, assert equal statuses and equal data or errors, and return raftkv's answer.

        The gateway in Debian's etcd 3.4 answers 412 where later ones answer 400.
        """
        ours, theirs = (http.post(path, value, headers) for http in (self.ours, self.theirs))
        status = HTTPStatus.BAD_REQUEST if theirs.status == HTTPStatus.PRECONDITION_FAILED else theirs.status
        assert (ours.status, ours.content_type) == (status, theirs.content_type), (ours, theirs)
        if status != HTTPStatus.OK:
            assert error_of(ours) == error_of(theirs)
        elif theirs.body:
            assert masked(ours.json) == masked(theirs.json)
        else:
            assert ours.body == theirs.body
        return ours

    def ask(self, method: str, path: str, body: str | None = None) -> Answer:
        """The same for any method, body and headers. `reason` of /health is new in etcd 3.5."""
        ours, theirs = (http.ask(method, path, body) for http in (self.ours, self.theirs))
        body = ours.body if b'"reason"' in theirs.body else re.sub(rb',"reason":"[^"]*"', b"", ours.body)
        assert replace(ours, body=body) == theirs
        compared = ("content-type", "allow", "x-content-type-options", *CORS_HEADERS)
        assert {name: ours.headers.get(name) for name in compared} == {
            name: theirs.headers.get(name) for name in compared
        }
        return ours

    def lines(self, path: str, body: str, count: int, headers: dict[str, str] | None = None) -> list[Any]:
        ours, theirs = (http.lines(path, body, count, headers) for http in (self.ours, self.theirs))
        assert masked(ours) == masked(theirs)
        return ours


CORS_HEADERS = ("access-control-allow-headers", "access-control-allow-methods", "access-control-allow-origin")
