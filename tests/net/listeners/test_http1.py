"""HTTP/1 on the wire: framing, order, limits, and clients that are slow or disconnect."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from raftkv.net.listeners import http1
from raftkv.net.listeners.exchange import Answer, Exchange, MalformedBody
from raftkv.net.listeners.http1 import Http1Protocol
from tests.support import eventually

WAIT_S = 20.0
CHUNKED = b"POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


class Served:
    """A port whose requests get this response."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self.connections: list[Http1Protocol] = []
        self.port = 0

    def connection(self) -> Http1Protocol:
        self.connections.append(Http1Protocol(self._answer))
        return self.connections[-1]

    @asynccontextmanager
    async def client(self, sent: bytes = b"") -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            writer.write(sent)
            async with asyncio.timeout(WAIT_S):
                yield reader, writer
        finally:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()

    async def told(self, sent: bytes) -> bytes:
        """All data until the server closes the connection."""
        async with self.client(sent) as (reader, _):
            return await reader.read()


@asynccontextmanager
async def served(answer: Answer) -> AsyncIterator[Served]:
    served = Served(answer)
    server = await asyncio.get_running_loop().create_server(served.connection, "127.0.0.1", 0)
    served.port = server.sockets[0].getsockname()[1]
    try:
        yield served
    finally:
        server.close()
        for connection in served.connections:
            connection.cut_off()
        if served.connections:
            _, left = await asyncio.wait([connection.closed for connection in served.connections], timeout=WAIT_S)
            assert not left, "a connection outlives its end"


async def echo(exchange: Exchange) -> None:
    """Responds with method, path, query and body."""
    body = b""
    while piece := await exchange.read():
        body += piece
    await exchange.respond(200, (), f"{exchange.method} {exchange.path} {exchange.query} ".encode() + body)


async def ignore(exchange: Exchange) -> None:
    """Responds without reading the body."""
    await exchange.respond(403, (), b"no")


def get(path: str, *headers: str) -> bytes:
    return "".join(f"{line}\r\n" for line in (f"GET {path} HTTP/1.1", "Host: x", *headers, "")).encode()


LAST = "Connection: close"


@pytest.mark.long
async def test_pipelined_http_requests_are_answered_in_order() -> None:
    async def answer(exchange: Exchange) -> None:
        await asyncio.sleep(0.02 if exchange.path == "/1" else 0)
        await echo(exchange)

    post = b"POST /2 HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
    chunked = b"POST /3 HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nd\r\n2\r\nef\r\n0\r\n\r\n"
    async with served(answer) as port:
        told = await port.told(get("/1?a=%20&b") + post + chunked + b"\r\n" + get("/4", LAST))

    bodies = [part.partition(b"\r\n\r\n")[2] for part in told.split(b"HTTP/1.1 200 OK\r\n")[1:]]
    assert bodies == [b"GET /1 a=%20&b ", b"POST /2  abc", b"POST /3  def", b"GET /4  "]


async def test_a_full_url_in_the_request_line_replaces_the_host_header() -> None:
    async def hosts(exchange: Exchange) -> None:
        found = [value for name, value in exchange.headers if name == "host"]
        await exchange.respond(200, (), f"{exchange.path} {found}".encode())

    async with served(hosts) as port:
        full, plain = await port.told(get("http://a.example:1/b", LAST)), await port.told(get("/b", LAST))

    assert full.endswith(b"/b ['a.example:1']")
    assert plain.endswith(b"/b ['x']")


async def test_an_http_request_may_arrive_byte_by_byte() -> None:
    sent = CHUNKED.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n") + b"3\r\nabc\r\n0\r\n\r\n"
    async with served(echo) as port, port.client() as (reader, writer):
        for byte in sent:
            writer.write(bytes([byte]))
            await asyncio.sleep(0)
        told = await reader.read()

    assert told.endswith(b"\r\n\r\nPOST /echo  abc")


async def test_an_http_client_gets_100_continue_only_if_its_body_is_read() -> None:
    head = b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\nConnection: close\r\n\r\n"
    async with served(echo) as port, port.client(head) as (reader, writer):
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"ab")
        assert (await reader.read()).endswith(b"POST /  ab")

    async with served(ignore) as port:
        assert (await port.told(head)).startswith(b"HTTP/1.1 403 Forbidden\r\n")


async def test_an_http_response_of_unknown_length_is_chunked_or_ends_with_the_connection() -> None:
    async def answer(exchange: Exchange) -> None:
        await exchange.begin(200, [("Content-Type", "text/plain")])
        for piece in (b"ab", b"", b"cd"):
            await exchange.write(piece)
        await exchange.end()

    async with served(answer) as port:
        chunked = await port.told(get("/", LAST))
        plain = await port.told(b"GET / HTTP/1.0\r\n\r\n")
        nothing = await port.told(get("/", LAST).replace(b"GET", b"HEAD"))

    assert chunked.endswith(b"\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n")
    assert plain.endswith(b"\r\n\r\nabcd")
    assert b"Transfer-Encoding" not in plain
    assert nothing.endswith(b"\r\n\r\n")


async def test_a_head_request_gets_the_content_length() -> None:
    async with served(echo) as port:
        told = await port.told(get("/abc", LAST).replace(b"GET", b"HEAD"))

    assert b"\r\nContent-Length: 11\r\n" in told
    assert told.endswith(b"\r\n\r\n")


async def test_a_later_minor_version_is_served_as_http_1_1() -> None:
    """RFC 9110, section 2.5."""
    async with served(echo) as port:
        told = await port.told(get("/abc", LAST).replace(b"HTTP/1.1", b"HTTP/1.2"))

    assert told.startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/2.0\r\nHost: x\r\n\r\n", 505),
        (b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", 501),
        (b"\x16\x03\x01\x02\x00\x01", 400),
        (b"\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX : y\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -5\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", 501),
        (get("/" + "a" * 9_000), 414),
        (get("/", "X: " + "a" * 9_000), 431),
        (get("/", *["X: y"] * 128), 431),
        (b"GET / HTTP/1.1\r\nX: " + b"a" * 1_000_000, 431),
    ],
    ids=lambda value: repr(value)[:60] if isinstance(value, bytes) else None,
)
async def test_a_malformed_http_request_is_refused_and_its_connection_closed(
    caplog: pytest.LogCaptureFixture, sent: bytes, status: int
) -> None:
    async with served(echo) as port:
        told = await port.told(sent)

    assert told.startswith(b"HTTP/1.1 %d " % status), told[:80]
    assert b"\r\nConnection: close\r\n" in told
    assert not [record for record in caplog.records if record.levelno > logging.DEBUG]


async def test_all_valid_http_headers_and_targets_are_accepted() -> None:
    seen: list[tuple[str, str, list[tuple[str, str]]]] = []

    async def answer(exchange: Exchange) -> None:
        seen.append((exchange.path, exchange.query, list(exchange.headers)))
        await exchange.respond(204, ())

    async with served(answer) as port:
        await port.told(
            get("http://x:1/a%2Fb?c?d", "X-Y: ü \t")
            + get("http://x?q", *["X: y"] * 126)
            + get("*", LAST, "Upgrade: h2c")
        )

    assert [(path, query) for path, query, _ in seen] == [("/a%2Fb", "c?d"), ("/", "q"), ("*", "")]
    assert seen[0][2] == [("host", "x:1"), ("x-y", "ü")]


async def test_reading_a_malformed_http_body_raises_an_error() -> None:
    async def answer(exchange: Exchange) -> None:
        try:
            await echo(exchange)
        except MalformedBody:
            await exchange.respond(400, ())

    async with served(answer) as port:
        assert (await port.told(CHUNKED + b"1\r\na\r\nzz\r\n")).startswith(b"HTTP/1.1 400 Bad Request\r\n")


async def test_an_http_client_refused_while_it_sends_gets_the_response() -> None:
    """The body exceeds the sockets' buffers. If the server did not read on, the client would only see a broken
    connection.
    """
    head = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000000\r\n\r\n"
    async with served(ignore) as port, port.client(head) as (reader, writer):
        for _ in range(200):
            writer.write(b"a" * 65_536)
            await writer.drain()
        told = await reader.read()

    assert told.startswith(b"HTTP/1.1 403 Forbidden\r\n")
    assert b"\r\nConnection: close\r\n" in told


async def test_an_http_connection_continues_after_an_unread_body() -> None:
    sent = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
    async with served(ignore) as port:
        assert (await port.told(sent + get("/", LAST))).count(b"HTTP/1.1 403") == 2


# Slow and disconnected clients


@pytest.mark.long
async def test_an_http_response_waits_for_a_client_that_does_not_read() -> None:
    written = 0

    async def answer(exchange: Exchange) -> None:
        nonlocal written
        await exchange.begin(200, ())
        while True:
            await exchange.write(b"x" * 65_536)
            written += 1

    async with served(answer) as port, port.client(get("/")):
        await eventually(lambda: written)
        before = -1
        while written != before:
            before = written
            await asyncio.sleep(0.1)

    assert written * 65_536 < 32 * 1024 * 1024


@pytest.mark.long
async def test_unread_http_responses_are_limited() -> None:
    answered = 0

    async def answer(exchange: Exchange) -> None:
        nonlocal answered
        answered += 1
        await exchange.respond(200, (), b"x" * 1_000_000)

    async with served(answer) as port, port.client(get("/") * 1_000):
        await eventually(lambda: answered)
        before = -1
        while answered != before:
            before = answered
            await asyncio.sleep(0.1)

    assert answered < 32


@pytest.mark.long
async def test_an_unread_http_body_makes_its_client_wait() -> None:
    go_on = asyncio.Event()
    sizes: list[int] = []

    async def answer(exchange: Exchange) -> None:
        await go_on.wait()
        while piece := await exchange.read():
            sizes.append(len(piece))
        await exchange.respond(200, ())

    size = 32 * 1024 * 1024
    head = b"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % size
    async with served(answer) as port, port.client(head) as (reader, writer):
        writer.write(b"a" * size)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await writer.drain()
        go_on.set()
        assert (await reader.read()).startswith(b"HTTP/1.1 200 OK\r\n")

    assert sum(sizes) == size


@pytest.mark.parametrize("ask", [get("/"), get("/", LAST), b"GET / HTTP/1.0\r\n\r\n", b"HEAD / HTTP/1.0\r\n\r\n"])
async def test_a_half_closed_http_connection_still_gets_its_response(
    monkeypatch: pytest.MonkeyPatch, ask: bytes
) -> None:
    """Probes that pipe a request into `nc -N` do this."""
    asked, go_on = asyncio.Event(), asyncio.Event()
    hear_end = Http1Protocol.eof_received

    def go_on_then(protocol: Http1Protocol) -> bool:
        go_on.set()
        return hear_end(protocol)

    monkeypatch.setattr(Http1Protocol, "eof_received", go_on_then)

    async def answer(exchange: Exchange) -> None:
        asked.set()
        await go_on.wait()
        await exchange.respond(200, (), bytes(3 << 20))

    async with served(answer) as port, port.client(ask) as (reader, writer):
        await asked.wait()
        writer.write_eof()
        told = await reader.read()

    assert told.startswith(b"HTTP/1.1 200 OK\r\n")
    assert told.endswith(b"\r\n\r\n" if ask.startswith(b"HEAD") else bytes(3 << 20))


@pytest.mark.long
@pytest.mark.parametrize("has_body", [False, True])
async def test_an_http_request_is_cancelled_when_its_client_disconnects(
    monkeypatch: pytest.MonkeyPatch, *, has_body: bool
) -> None:
    monkeypatch.setattr(http1, "HALF_CLOSED_S", 0.1)
    began, ended = asyncio.Event(), asyncio.Event()

    async def answer(exchange: Exchange) -> None:
        began.set()
        try:
            await (exchange.read() if has_body else asyncio.Event().wait())
        finally:
            ended.set()

    async with served(answer) as port:
        async with port.client(CHUNKED if has_body else get("/")):
            await began.wait()
        async with asyncio.timeout(WAIT_S):
            await ended.wait()
            await port.connections[0].closed


@pytest.fixture
def _short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http1, "HEAD_S", 0.5)
    monkeypatch.setattr(http1, "KEEPALIVE_S", 0.6)


@pytest.mark.long
@pytest.mark.usefixtures("_short_times")
async def test_an_idle_http_connection_is_closed() -> None:
    async with served(echo) as port:
        assert await port.told(b"") == b""
        assert await port.told(b"GET / HTTP/1.1\r\n") == b""
        assert (await port.told(get("/"))).startswith(b"HTTP/1.1 200 OK\r\n")
        assert (await port.told(get("/") + b"GET")).startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.long
@pytest.mark.usefixtures("_short_times")
async def test_slowly_sent_http_headers_get_no_extra_time() -> None:
    async with served(echo) as port, port.client(b"GET / HTTP/1.1\r\nX: ") as (reader, writer):
        while not reader.at_eof():
            writer.write(b"a")
            try:
                async with asyncio.timeout(0.02):
                    assert await reader.read() == b""
            except TimeoutError:
                continue
            except (ConnectionResetError, BrokenPipeError):
                break  # The server has closed the connection just as another byte arrived.


@pytest.mark.long
@pytest.mark.usefixtures("_short_times")
async def test_an_http_response_has_no_timeout() -> None:
    async def answer(exchange: Exchange) -> None:
        await asyncio.sleep(0.8)
        await exchange.respond(200, ())

    async with served(answer) as port:
        assert (await port.told(get("/", LAST))).startswith(b"HTTP/1.1 200 OK\r\n")


# Stopping


@pytest.mark.long
async def test_stopping_closes_idle_http_connections_and_finishes_responses() -> None:
    began, go_on = asyncio.Event(), asyncio.Event()

    async def answer(exchange: Exchange) -> None:
        began.set()
        await go_on.wait()
        await exchange.respond(200, ())

    async with served(answer) as port, port.client() as (idle, _), port.client(get("/") + get("/")) as (busy, _):
        await began.wait()
        for connection in port.connections:
            connection.stop()
        assert await idle.read() == b""
        go_on.set()
        told = await busy.read()

    assert told.count(b"HTTP/1.1 200 OK\r\n") == 1
    assert b"\r\nConnection: close\r\n" in told


async def test_an_unexpected_exception_is_logged_and_answered_with_http_500(caplog: pytest.LogCaptureFixture) -> None:
    async def answer(exchange: Exchange) -> None:
        if exchange.path == "/late":
            await exchange.begin(200, ())
        if exchange.path != "/silent":
            raise ZeroDivisionError

    async with served(answer) as port:
        for path in ("/", "/silent"):
            assert (await port.told(get(path))).startswith(b"HTTP/1.1 500 Internal Server Error\r\n")
        with suppress(ConnectionError):
            assert not (await port.told(get("/late"))).endswith(b"0\r\n\r\n")

    assert [record.getMessage() for record in caplog.records] == ["GET /", "GET /silent", "GET /late"]


@pytest.mark.parametrize("is_waiting", [True, False], ids=["the handler waits", "the handler has not begun"])
async def test_a_connection_that_is_evicted_just_after_a_part_of_its_body_has_arrived_ends(is_waiting) -> None:
    """The handler runs before the connection's end cancels it, and finds the receive buffer empty."""
    head = b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n"
    async with served(echo) as port, port.client() as (reader, _):
        await port.told(get("/accepted-later", LAST))  # By now, the server has accepted the first connection.
        connection = port.connections[0]
        connection.data_received(head)
        if is_waiting:
            await asyncio.sleep(0)

        connection.data_received(b"a part")
        connection.evict()

        assert await reader.read() == b""
        await eventually(connection.closed.done)
