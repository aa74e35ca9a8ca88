"""A failed TLS handshake is logged with the address of the other side, on the client port and on the peer port."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import pytest

from raftkv.net.certificates import make_self_signed
from raftkv.net.listeners.handshakes import ChangingContext
from raftkv.net.listeners.tls_server import REFRESHING_MAX, TlsServer
from tests.support import eventually

HELLO = b"GET / HTTP/1.1\r\n\r\n"


@pytest.fixture
def context(tmp_path: Path) -> ssl.SSLContext:
    files = tmp_path / "node.pem", tmp_path / "node.key"
    make_self_signed("node", hosts=["127.0.0.1"], valid_for=timedelta(days=1)).write(*files)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    return context


@pytest.mark.parametrize(
    ("who", "said", "reason"),
    [("client", HELLO, "http request"), ("member", b"nonsense", "wrong version number"), ("client", b"", "")],
)
async def test_a_failed_handshake_names_the_other_side(
    context: ssl.SSLContext, caplog: pytest.LogCaptureFixture, who: str, said: bytes, reason: str
) -> None:
    bound = socket.create_server(("127.0.0.1", 0))
    server = TlsServer(bound, context, asyncio.Protocol, who)
    ports = []
    for _ in range(3):
        reader, writer = await asyncio.open_connection(*bound.getsockname())
        ports.append(writer.get_extra_info("sockname")[1])
        writer.write(said)
        writer.write_eof()
        await reader.read()
        writer.close()
    await eventually(lambda: bool(caplog.messages))
    server.close()

    (line,) = caplog.messages
    assert line.startswith(f"the TLS handshake with the {who} at 127.0.0.1:{ports[0]} failed: {reason}")


async def test_a_closed_tls_server_accepts_no_connection(
    context: ssl.SSLContext, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    bound = socket.create_server(("127.0.0.1", 0))
    address = bound.getsockname()
    server = TlsServer(bound, context, asyncio.Protocol, "client")
    await asyncio.sleep(0)

    server.close()
    await asyncio.sleep(0)

    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(*address)


async def test_connections_stay_in_the_kernels_queue_while_many_wait_for_the_certificate_files():
    waiting = []

    def refresh():
        waiting.append(asyncio.get_running_loop().create_future())
        return waiting[-1]

    with ExitStack() as stack:
        bound = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server = TlsServer(bound, ChangingContext(ssl.PROTOCOL_TLS_SERVER, None, refresh), asyncio.Protocol, "client")
        for _ in range(2 * REFRESHING_MAX):
            stack.enter_context(socket.create_connection(bound.getsockname()))
        await eventually(lambda: len(waiting) >= REFRESHING_MAX)
        for _ in range(100):
            await asyncio.sleep(0)
        server.close()
        await server.end_handshakes(0)

    assert len(waiting) < 2 * REFRESHING_MAX
