"""One request on an HTTP/1 connection, and the response to this request.

`h11` parses and writes the messages. For each request, a new `h11.Connection` parses the headers, and as much of the
body as the handler reads.

Source: RFC 9112.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterable
from email.utils import formatdate
from http import HTTPStatus
from typing import cast

import h11

from raftkv.net.listeners.exchange import NO_BODY, Headers, Identity, MalformedBody, phrase_of
from raftkv.net.listeners.flow import Flow

LINE_BYTES_MAX = 8190
"""Maximum size, in bytes, of the request line, and of each single header line."""
HEADERS_MAX = 128
HEAD_BYTES_MAX = 64 * 1024
"""Maximum size of all headers of a request together, in bytes."""
FEED_BYTES = 16 * 1024
"""Maximum data passed to h11 at once. h11 parses all trailers in one step, so more could block the event loop."""
PIECES_AT_ONCE = 64
"""Other tasks can run after this many chunks of a request body, each of which might be a single byte."""

_END_OF_HEAD = re.compile(rb"\n\r?\n")
_ORIGIN = re.compile(r"https?://([^/?]*)", re.IGNORECASE)


class BadRequest(Exception):
    """The request is invalid or not supported. The exception's text gives the reason."""

    def __init__(self, reason: str, status: int = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(reason)
        self.status = HTTPStatus(status)


def next_head(flow: Flow) -> bytes | None:
    """Take the headers of the next request from the received data. Returns None if the headers are incomplete.

    The number of headers is checked here, because h11 would first process thousands of headers, and then reject the
    request.

    Raises:
        BadRequest: the headers exceed a limit, or the received data is not HTTP.
    """
    if flow.received.startswith(b"\r\n"):
        flow.take(2)  # Some clients send an additional line break after the body.
    if flow.received and flow.received[0] < 0x21 and flow.received != b"\r":
        raise BadRequest("malformed HTTP request")
    found = _END_OF_HEAD.search(flow.received)
    size = found.end() if found is not None else len(flow.received)
    if size > HEAD_BYTES_MAX:
        raise BadRequest("too long", HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)
    if found is None:
        return None
    head = flow.take(size)
    lines = head.splitlines()
    if len(lines[0]) > LINE_BYTES_MAX:
        raise BadRequest("the first line is too long", HTTPStatus.REQUEST_URI_TOO_LONG)
    if len(lines) - 2 > HEADERS_MAX or max(map(len, lines)) > LINE_BYTES_MAX:
        raise BadRequest("too many headers, or one too long", HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)
    return head


class Http1Exchange:
    """Implements `Exchange`.

    Args:
        head: the request's headers, as `next_head` returns them.

    Attributes:
        is_last: whether the server closes the connection after this response, and announces this in the headers.

    Raises:
        BadRequest: the request is malformed or not supported.
    """

    def __init__(self, head: bytes, flow: Flow, *, connection: str, identity: Identity | None) -> None:
        self._flow = flow
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=LINE_BYTES_MAX)
        request = _request(self._http, head)
        target = request.target.decode("ascii")
        origin = _ORIGIN.match(target)
        target = target[origin.end() :] if origin else target
        self.method = request.method.decode("ascii")
        self.path, _, self.query = target.partition("?")
        self.path = self.path or "/"
        self.headers: Headers = [
            (name.decode("ascii"), value.decode("utf-8", "replace")) for name, value in request.headers
        ]
        if origin:  # The host in the URL replaces the header `host` (RFC 9112, section 3.2.2).
            self.headers = [("host", origin[1]), *((name, value) for name, value in self.headers if name != "host")]
        self.connection_name = connection
        self.identity = identity
        self.is_last = False
        self._is_read = False

    # --- the request's body -------------------------------------------------------------------------------------------

    async def read(self) -> bytes:
        pieces: list[bytes] = []
        while not self._is_read:
            event = self._next_event()
            if isinstance(event, h11.Data):
                pieces.append(bytes(event.data))
                if len(pieces) % PIECES_AT_ONCE == 0:
                    await asyncio.sleep(0)
            elif event is h11.NEED_DATA:
                if pieces:
                    break
                if not self._flow.received:
                    self._ask_for_it()
                    await self._flow.arrival()
                    # While the server waited for data, the rest of the body might have arrived and been processed.
                    continue
                self._http.receive_data(self._flow.take(FEED_BYTES))
        return b"".join(pieces)

    def _next_event(self) -> h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]:
        try:
            event = self._http.next_event()
        except h11.RemoteProtocolError as error:
            raise MalformedBody(str(error)) from None
        if isinstance(event, h11.EndOfMessage):
            self._is_read = True
        return event

    def _ask_for_it(self) -> None:
        if self._http.they_are_waiting_for_100_continue:
            (head,) = self._encoded(h11.InformationalResponse(status_code=100, reason=b"Continue", headers=[]))
            self._flow.write(head)

    def _skip_rest(self) -> None:
        """Discard the part of the body that the handler has not read, usually only the end marker."""
        for _ in range(PIECES_AT_ONCE):
            if self._is_read:
                return
            try:
                event = self._next_event()
            except MalformedBody:
                return
            if event is h11.NEED_DATA:
                if not self._flow.received:
                    return
                self._http.receive_data(self._flow.take(FEED_BYTES))

    # --- the answer ---------------------------------------------------------------------------------------------------

    async def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        self._skip_rest()
        length = [] if status in NO_BODY else [("Content-Length", str(len(body)))]
        head = _head(status, [*headers, *length], is_last=self.is_last or not self._is_read)
        await self._flow.send(*self._encoded(head, *self._data(body), h11.EndOfMessage()))

    async def begin(self, status: int, headers: Headers) -> None:
        await self._flow.send(*self._encoded(_head(status, headers, is_last=self.is_last)))

    async def write(self, piece: bytes) -> None:
        await self._flow.send(*self._encoded(*self._data(piece)))

    async def write_long(self, size_bytes: int, pieces: AsyncIterable[bytes]) -> None:
        placeholder = cast(bytes, range(size_bytes))  # h11 needs only its length, and returns it between the framing.
        for part in self._http.send_with_data_passthrough(h11.Data(data=placeholder)) or ():
            await (self._flow.send_each(pieces) if part is placeholder else self._flow.send(part))

    async def break_off(self) -> None:
        await self._flow.break_off()

    async def end(self) -> None:
        last = self._encoded(h11.EndOfMessage())
        self._skip_rest()
        await self._flow.send(*last)

    def _data(self, piece: bytes) -> list[h11.Event]:
        return [h11.Data(data=piece)] if piece and self.method != "HEAD" else []

    def _encoded(self, *events: h11.Event) -> list[bytes]:
        return [self._http.send(event) or b"" for event in events]

    # --- interface for the connection ---------------------------------------------------------------------------------

    @property
    def is_begun(self) -> bool:
        """Whether the server has already sent a part of the response."""
        return self._http.our_state is not h11.SEND_RESPONSE

    @property
    def is_answered(self) -> bool:
        return self._http.our_state in (h11.DONE, h11.MUST_CLOSE)

    @property
    def is_read(self) -> bool:
        """Whether the server has received and read the request completely."""
        return self._is_read

    @property
    def allows_another(self) -> bool:
        """Whether the connection can be used for another request after this one."""
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE and not self.is_last

    def leave(self) -> None:
        """If data of the next request has already arrived, return this data to the connection."""
        if behind := self._http.trailing_data[0]:
            self._flow.give_back(behind)


def _head(status: int, headers: Headers, *, is_last: bool) -> h11.Response:
    closing = [("Connection", "close")] if is_last else []
    return h11.Response(
        status_code=status,
        reason=phrase_of(status).encode("ascii"),
        headers=[("Date", formatdate(usegmt=True)), *headers, *closing],
    )


def _request(http: h11.Connection, head: bytes) -> h11.Request:
    http.receive_data(head)
    try:
        request = http.next_event()
    except h11.RemoteProtocolError as error:
        raise BadRequest(str(error), error.error_status_hint) from None
    assert isinstance(request, h11.Request), f"{request} of a whole head"
    # A request with a later minor version of HTTP/1, such as HTTP/1.2, gets a response in HTTP/1.1 (RFC 9110 section
    # 2.5).
    if not request.http_version.startswith(b"1."):
        raise BadRequest("HTTP/1.0 and 1.1 are served here", HTTPStatus.HTTP_VERSION_NOT_SUPPORTED)
    if request.method == b"CONNECT":
        raise BadRequest("this server is not a proxy", HTTPStatus.NOT_IMPLEMENTED)
    names = [name for name, _ in request.headers]
    if b"transfer-encoding" in names and b"content-length" in names:
        # Two headers that both define the body's length would allow request smuggling.
        raise BadRequest("the body has both a length and a transfer encoding; allowed: only one")
    return request
