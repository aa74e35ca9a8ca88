"""Handles short HTTP/1.1 requests that have arrived completely, in a third of the time that `http1_exchange` needs.

Most requests are short, and both modules produce the same result for them. All other
requests are handled by `http1_exchange`, such as those with other methods or versions, headers that change the framing,
characters beyond ASCII, and long or incomplete bodies.

Source: RFC 9112.
"""

from __future__ import annotations

import re
import time
from collections.abc import AsyncIterable
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from raftkv.net.listeners.exchange import Headers, Identity, phrase_of
from raftkv.net.listeners.flow import Flow

BODY_BYTES_MAX: Final = 64 * 1024

_HEAD: Final = re.compile(
    rb"(GET|POST) (/[!\"$->@-~]*)(?:\?([!\"$-~]*))? HTTP/1\.1\r\n((?:[!#$%&'*+.^_`|~0-9A-Za-z-]+:[\t -~]*\r\n)+)\r\n"
)
_LENGTH: Final = re.compile("[0-9]{1,6}")
_ELSEWHERE: Final = frozenset({"connection", "expect", "transfer-encoding", "upgrade"})
_NO_BODY: Final = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)


class ShortExchange:
    """Implements `Exchange` for a short HTTP/1.1 request, in place of an `Http1Exchange`."""

    is_read = True

    def __init__(
        self,
        flow: Flow,
        *,
        method: str,
        path: str,
        query: str,
        headers: Headers,
        body: bytes,
        connection: str,
        identity: Identity | None,
    ) -> None:
        self._flow = flow
        self._body = body
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.connection_name = connection
        self.identity = identity
        self.is_last = False
        self.is_begun = False
        self.is_answered = False

    async def read(self) -> bytes:
        body, self._body = self._body, b""
        return body

    async def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        if status in _NO_BODY:
            head = self._head(status, headers)
        else:
            head = self._head(status, [*headers, ("Content-Length", str(len(body)))])
        self.is_answered = True
        await self._flow.send(head, body)

    async def begin(self, status: int, headers: Headers) -> None:
        await self._flow.send(self._head(status, headers, ("Transfer-Encoding", "chunked")))

    async def write(self, piece: bytes) -> None:
        if piece:
            await self._flow.send(b"%x\r\n" % len(piece), piece, b"\r\n")

    async def write_long(self, size_bytes: int, pieces: AsyncIterable[bytes]) -> None:
        await self._flow.send(b"%x\r\n" % size_bytes)
        await self._flow.send_each(pieces)
        await self._flow.send(b"\r\n")

    async def break_off(self) -> None:
        await self._flow.break_off()

    async def end(self) -> None:
        self.is_answered = True
        await self._flow.send(b"0\r\n\r\n")

    def _head(self, status: int, headers: Headers, *last: tuple[str, str]) -> bytes:
        self.is_begun = True
        closing = [("Connection", "close")] if self.is_last else []
        lines = [f"{name}: {value}" for name, value in (*headers, *closing, *last)]
        text = "\r\n".join((_status_and_date(status, int(time.time())), *lines, "", ""))
        assert text.count("\n") == len(lines) + 3, f"a header with a line break: {headers}"
        return text.encode("ascii")

    @property
    def allows_another(self) -> bool:
        """Whether the connection stays open for another request."""
        return self.is_answered and not self.is_last

    def leave(self) -> None:
        """Do nothing: unlike an `Http1Exchange`, this never takes data of the next request from the buffer."""


def short_exchange(head: bytes, flow: Flow, *, connection: str, identity: Identity | None) -> ShortExchange | None:
    """Read a short request with its body. Returns None if the request needs `http1_exchange`."""
    found = _HEAD.fullmatch(head)
    if found is None:
        return None
    method, path, query, block = found.groups(b"")
    headers = [
        (name.lower(), value.strip(" \t"))
        for name, _, value in (line.partition(":") for line in block.decode("ascii").split("\r\n")[:-1])
    ]
    names = [name for name, _ in headers]
    lengths = [value for name, value in headers if name == "content-length"] or ["0"]
    if names.count("host") != 1 or len(lengths) > 1 or not _ELSEWHERE.isdisjoint(names):
        return None
    if not _LENGTH.fullmatch(lengths[0]) or int(lengths[0]) > min(BODY_BYTES_MAX, len(flow.received)):
        return None
    return ShortExchange(
        flow,
        method=method.decode("ascii"),
        path=path.decode("ascii"),
        query=query.decode("ascii"),
        headers=headers,
        body=flow.take(int(lengths[0])),
        connection=connection,
        identity=identity,
    )


@lru_cache(maxsize=16)
def _status_and_date(status: int, second: int) -> str:
    """Return the status line and the `Date` header of a response, without a line break at the end."""
    return f"HTTP/1.1 {status} {phrase_of(status)}\r\nDate: {formatdate(second, usegmt=True)}"
