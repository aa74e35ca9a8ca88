"""TLS flags that `test_tls_nodes.py` and `test_peer_tls.py` do not try, on a node whose peers are this test."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.net.http2.frames import PREFACE, settings
from tests.certificate_files import Authority
from tests.server.process import WAIT_S, ServerProcess, Servers, servers_in
from tests.server.tls_port import Caller

pytestmark = pytest.mark.long

Pair = tuple[Path, Path]
SUITE = "ECDHE-ECDSA-AES128-GCM-SHA256"
"""Not the first choice of OpenSSL."""


@dataclass(frozen=True)
class Secured:
    """n1 of a pair, with its ports by kind. `other` listens at the peer URL of n2."""

    node: ServerProcess
    ports: dict[str, int]
    other: socket.socket


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def member(ca: Authority) -> Pair:
    return ca.issue("member", hosts=["127.0.0.1", "members.test"])


def secured_node(servers: Servers, ca: Authority, pair: Pair, *flags: str) -> Iterator[Secured]:
    """The CA is among those that the node's system trusts."""
    client, peer, absent = servers.ports(3)
    url, (cert, key) = f"https://127.0.0.1:{peer}", map(str, pair)
    node = servers.start(
        *("--name", "n1", "--initial-cluster", f"n1={url},n2=https://127.0.0.1:{absent}"),
        *("--listen-client-urls", f"https://127.0.0.1:{client}", "--cert-file", cert, "--key-file", key),
        *("--listen-peer-urls", url, "--initial-advertise-peer-urls", url),
        *("--peer-cert-file", cert, "--peer-key-file", key, *flags),
        environment={"SSL_CERT_FILE": str(ca.file)},
    ).ready()
    with socket.create_server(("127.0.0.1", absent)) as other:
        other.settimeout(WAIT_S)
        yield Secured(node, {"client": client, "peer": peer}, other)


@pytest.fixture(scope="module")
def strict(ca: Authority, member: Pair, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    revocations = ca.directory / "crl.pem"
    revocations.write_bytes(ca.revoke(ca.issue("revoked", hosts=["members.test"])[0]))
    cert, key = map(str, ca.issue("outgoing", hosts=["members.test"]))
    with servers_in(tmp_path_factory.mktemp("strict")) as servers:
        yield from secured_node(
            *(servers, ca, member, "--tls-min-version", "TLS1.3", "--client-cert-auth", "--peer-client-cert-auth"),
            *("--trusted-ca-file", str(ca.file), "--peer-trusted-ca-file", str(ca.file)),
            *("--peer-crl-file", str(revocations), "--peer-cert-allowed-hostname", "members.test"),
            *("--peer-client-cert-file", cert, "--peer-client-key-file", key),
        )


@pytest.fixture(scope="module")
def one_suite(ca: Authority, member: Pair, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    flags = ("--cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "--tls-max-version", "TLS1.2")
    with servers_in(tmp_path_factory.mktemp("one-suite")) as servers:
        yield from secured_node(servers, ca, member, *flags)


def is_served(caller: Caller) -> bool:
    caller.context.set_alpn_protocols(["h2"])
    try:
        with caller.connect() as connection:
            connection.sendall(PREFACE + settings({}))
            return bool(connection.recv(1))  # With TLS 1.3, a refusal follows the handshake.
    except (ssl.SSLError, ConnectionError):
        return False


def with_tls_1_2(caller: Caller) -> Caller:
    caller.context.maximum_version = ssl.TLSVersion.TLSv1_2
    return caller


def context_of_n2(ca: Authority, pair: Pair) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca.file)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(*pair)
    return context


def accepted(node: Secured, context: ssl.SSLContext) -> ssl.SSLSocket:
    """The next connection of the node to n2. It may have given up those that have waited."""
    for _ in range(100):
        plain, _ = node.other.accept()
        plain.settimeout(WAIT_S)
        with plain, suppress(ConnectionError, ssl.SSLEOFError):
            return context.wrap_socket(plain, server_side=True)
    pytest.fail("the node closes every connection")


@pytest.mark.parametrize("port", ["client", "peer"])
def test_with_cert_auth_a_port_requires_a_certificate_that_the_system_trusts(
    strict: Secured, ca: Authority, member: Pair, port: str, tmp_path: Path
) -> None:
    pairs = (member, None, Authority(tmp_path).issue("stranger", hosts=["members.test"]))

    assert [is_served(Caller(strict.ports[port], ca.file, pair)) for pair in pairs] == [True, False, False]


def test_a_peer_with_a_revoked_certificate_is_refused(strict: Secured, ca: Authority) -> None:
    revoked = (ca.directory / "revoked.pem", ca.directory / "revoked.key")

    assert not is_served(Caller(strict.ports["peer"], ca.file, revoked))
    strict.node.wait_for("the certificate of 'revoked' is revoked")


def test_a_peer_with_a_certificate_for_another_host_is_refused(strict: Secured, ca: Authority) -> None:
    assert not is_served(Caller(strict.ports["peer"], ca.file, ca.issue("other", hosts=["other.test"])))
    strict.node.wait_for("the certificate of 'other' is for other.test")


def test_a_node_connects_to_peers_with_its_client_certificate(strict: Secured, ca: Authority, member: Pair) -> None:
    with accepted(strict, context_of_n2(ca, member)) as connection:
        assert (("commonName", "outgoing"),) in connection.getpeercert()["subject"]


@pytest.mark.parametrize("port", ["client", "peer"])
def test_a_port_refuses_versions_below_the_minimum(strict: Secured, ca: Authority, member: Pair, port: str) -> None:
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        with_tls_1_2(Caller(strict.ports[port], ca.file, member)).connect().close()


def test_a_node_does_not_connect_to_peers_below_the_minimum(strict: Secured, ca: Authority, member: Pair) -> None:
    context = context_of_n2(ca, member)
    context.maximum_version = ssl.TLSVersion.TLSv1_2

    with pytest.raises(ssl.SSLError, match="UNSUPPORTED_PROTOCOL"):
        accepted(strict, context).close()


@pytest.mark.parametrize("port", ["client", "peer"])
def test_a_port_uses_only_the_listed_cipher_suites(one_suite: Secured, ca: Authority, port: str) -> None:
    with with_tls_1_2(Caller(one_suite.ports[port], ca.file)).connect() as connection:
        assert connection.cipher()[0] == SUITE


def test_a_node_offers_only_the_listed_cipher_suites_to_peers(one_suite: Secured, ca: Authority, member: Pair) -> None:
    context = context_of_n2(ca, member)
    context.maximum_version = ssl.TLSVersion.TLSv1_2

    with accepted(one_suite, context) as connection:
        assert connection.cipher()[0] == SUITE


def test_the_maximum_version_does_not_keep_members_from_using_tls_1_3(one_suite: Secured, ca: Authority) -> None:
    """Members with different flags, as during a change of them, must still be able to connect."""
    with Caller(one_suite.ports["peer"], ca.file).connect() as connection:
        assert connection.version() == "TLSv1.3"
