"""A member whose certificate a peer refuses reports the reason."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from raftkv.net.listeners.tls import Tls
from raftkv.net.listeners.tls_context import ServerPair
from raftkv.net.listeners.tls_server import TlsServer
from raftkv.net.tls_config import TlsConfig
from raftkv.transport.dialing import dial
from raftkv.transport.peer_stream import NotConnected
from tests.certificate_files import Authority


def tls_of(own: Authority, trusted: Authority) -> Tls:
    certificate, key = own.issue("node", hosts=["127.0.0.1", "localhost"])
    config = TlsConfig(cert_file=certificate, key_file=key, trusted_ca_file=trusted.file, is_for_peers=True)
    return Tls(config, ServerPair(certificate, key))


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_member_with_a_refused_certificate_gets_the_reason(tmp_path: Path, host: str) -> None:
    """With TLS 1.3 the refusal arrives after the handshake, when the connection seems to be open."""
    peers, others = Authority(tmp_path / "peers"), Authority(tmp_path / "others")
    bound = socket.create_server(("127.0.0.1", 0))
    server = TlsServer(bound, tls_of(peers, peers).context, asyncio.Protocol, "member")
    address = f"https://{host}:{bound.getsockname()[1]}"

    with pytest.raises(NotConnected, match="it requires a client certificate from a CA that it trusts"):
        await (await dial(address, tls=tls_of(others, peers).client_context)).receive()
    server.close()
