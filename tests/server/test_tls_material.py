"""TLS on the client port: accepted clients, protocol versions, and certificates that change while the node runs.

`hanging` replaces files by named pipes, which block every `open`.
"""

from __future__ import annotations

import logging
import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftkv.config import ServerConfig, TlsConfig
from raftkv.server.certificates import open_tls
from tests.certificate_files import Authority
from tests.hanging import hanging
from tests.server.tls_port import Caller, serve

HTTPS = ("https://127.0.0.1:2379",)


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture
def server_pair(ca: Authority) -> tuple[Path, Path]:
    return ca.issue("server", hosts=["127.0.0.1", "n1.test"])


@contextmanager
def port(pair: tuple[Path, Path], **flags: Any) -> Iterator[int]:
    config = ServerConfig(listen_client_urls=HTTPS, tls=TlsConfig(cert_file=pair[0], key_file=pair[1], **flags))
    tls = open_tls(config)
    assert tls is not None
    with serve(tls) as number:
        yield number


# Accepted clients


def test_without_a_client_ca_clients_connect_without_an_identity(ca: Authority, server_pair: Any) -> None:
    with port(server_pair) as number:
        assert Caller(number, ca.file).greeting() == "None"
        assert Caller(number, ca.file, ca.issue("alice")).greeting() == "None"


def test_a_client_ca_makes_client_certificates_mandatory(
    ca: Authority, server_pair: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftkv.server")
    with port(server_pair, trusted_ca_file=ca.file) as number:
        assert Caller(number, ca.file, ca.issue("alice")).greeting() == "alice"
        with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
            Caller(number, ca.file).greeting()
    (line,) = caplog.messages
    assert re.match(
        r"the TLS handshake with the client at 127\.0\.0\.1:\d+ failed: peer did not return a certificate", line
    )


def test_a_client_certificate_that_is_expired_or_of_another_ca_is_refused(
    ca: Authority, server_pair: Any, tmp_path: Path
) -> None:
    with port(server_pair, trusted_ca_file=ca.file) as number:
        with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
            Caller(number, ca.file, Authority(tmp_path).issue("alice")).greeting()
        with pytest.raises(ssl.SSLError, match="CERTIFICATE_EXPIRED"):
            Caller(number, ca.file, ca.issue("old", since_days=-3)).greeting()
        with pytest.raises(ssl.SSLError, match="ALERT"):
            Caller(number, ca.file, ca.issue("early", since_days=1)).greeting()


def test_a_client_certificate_is_refused_as_soon_as_it_is_revoked(
    ca: Authority, server_pair: Any, tmp_path: Path
) -> None:
    alice, bob = ca.issue("alice"), ca.issue("bob")
    revoked = tmp_path / "crl.pem"
    revoked.write_bytes(ca.revoke(bob[0]))
    with port(server_pair, trusted_ca_file=ca.file, client_crl_file=revoked) as number:
        assert Caller(number, ca.file, alice).greeting() == "alice"
        assert "'bob' is revoked" in Caller(number, ca.file, bob).greeting()

        revoked.write_bytes(ca.revoke(alice[0]))
        assert "'alice' is revoked" in Caller(number, ca.file, alice).greeting()
        assert Caller(number, ca.file, bob).greeting() == "bob"


@pytest.mark.parametrize("damage", ["half", "gone"])
def test_an_unreadable_revocation_list_refuses_all_clients(
    ca: Authority, server_pair: Any, tmp_path: Path, damage: str
) -> None:
    alice = ca.issue("alice")
    revoked = tmp_path / "crl.pem"
    whole = ca.revoke()
    revoked.write_bytes(whole)
    with port(server_pair, trusted_ca_file=ca.file, client_crl_file=revoked) as number:
        revoked.write_bytes(whole[:-40]) if damage == "half" else revoked.unlink()
        for _ in range(2):
            assert "refused: cannot read the revocation list" in Caller(number, ca.file, alice).greeting()

        revoked.write_bytes(whole)
        assert Caller(number, ca.file, alice).greeting() == "alice"


def test_a_client_certificate_of_a_revoked_intermediate_ca_is_refused(
    ca: Authority, server_pair: Any, tmp_path: Path
) -> None:
    between = ca.delegate(tmp_path / "between")
    alice = between.issue("alice", with_chain=True)
    revoked = tmp_path / "crl.pem"
    revoked.write_bytes(ca.revoke())
    with port(server_pair, trusted_ca_file=ca.file, client_crl_file=revoked) as number:
        assert Caller(number, ca.file, alice).greeting() == "alice"
        revoked.write_bytes(ca.revoke(between.file))
        assert "is revoked" in Caller(number, ca.file, alice).greeting()


def test_only_client_certificates_for_an_allowed_host_are_accepted(ca: Authority, server_pair: Any) -> None:
    hosts = ("app.test", "10.0.0.7")
    with port(server_pair, trusted_ca_file=ca.file, client_cert_allowed_hostname=hosts) as number:
        assert Caller(number, ca.file, ca.issue("a", hosts=["app.test"])).greeting() == "a"
        assert Caller(number, ca.file, ca.issue("b", hosts=["x.test", "10.0.0.7"])).greeting() == "b"
        assert Caller(number, ca.file, ca.issue("c", hosts=["*.test"])).greeting() == "c"
        refusal = Caller(number, ca.file, ca.issue("d", hosts=["other.test"])).greeting()
        assert refusal == (
            "refused: the certificate of 'd' is for other.test; --client-cert-allowed-hostname: app.test, 10.0.0.7"
        )
        assert "'app.test' is for no host" in Caller(number, ca.file, ca.issue("app.test")).greeting()


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_a_resumed_tls_session_is_checked_against_the_current_ca_and_revocations(
    ca: Authority, server_pair: Any, tmp_path: Path, version: str
) -> None:
    trusted, revoked, alice = tmp_path / "trusted.pem", tmp_path / "crl.pem", ca.issue("alice")
    trusted.write_bytes(ca.file.read_bytes())
    revoked.write_bytes(ca.revoke())
    with port(server_pair, trusted_ca_file=trusted, client_crl_file=revoked, tls_max_version=version) as number:
        caller = Caller(number, ca.file, alice)
        with caller.connect() as first:
            assert first.recv(100) == b"alice\n"
            session = first.session
        revoked.write_bytes(ca.revoke(alice[0]))
        with caller.connect(session=session) as second:
            assert b"is revoked" in second.recv(100)
        revoked.write_bytes(ca.revoke())
        trusted.write_bytes(Authority(tmp_path / "other").file.read_bytes())
        with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"), caller.connect(session=session) as third:
            third.recv(100)


@pytest.mark.parametrize(
    ("said", "answer"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", b"Client sent an HTTP request to an HTTPS server.\n"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b""),
    ],
)
def test_a_client_without_tls_gets_an_immediate_answer(server_pair: Any, said: bytes, answer: bytes) -> None:
    with port(server_pair) as number, socket.create_connection(("127.0.0.1", number), 5.0) as plain:
        plain.sendall(said)
        assert plain.recv(1000).rpartition(b"\r\n")[2] == answer


# Certificates that change


def test_a_renewed_certificate_is_used_for_new_connections(ca: Authority, server_pair: tuple[Path, Path]) -> None:
    with port(server_pair) as number:
        caller = Caller(number, ca.file)
        with caller.connect() as old:
            old.recv(100)
            before = old.getpeercert()

            ca.issue("server", hosts=["127.0.0.1", "new.test"])

            with caller.connect() as new:
                assert ("DNS", "new.test") in new.getpeercert()["subjectAltName"]
            old.sendall(b"still here")
            assert old.recv(100) == b"still here"
            assert old.getpeercert() == before


def test_a_renewed_certificate_without_its_key_is_ignored_with_one_warning(
    ca: Authority, server_pair: tuple[Path, Path], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftkv.server")
    certificate, key = server_pair
    with port(server_pair) as number:
        caller = Caller(number, ca.file)
        new_certificate, new_key = ca.issue("other", hosts=["127.0.0.1", "new.test"])

        certificate.write_bytes(new_certificate.read_bytes())
        for _ in range(3):
            with caller.connect() as connection:
                assert ("DNS", "n1.test") in connection.getpeercert()["subjectAltName"]
        (line,) = [record.message for record in caplog.records if "the old ones stay" in record.message]
        assert f"{key} is not the key of the certificate in" in line

        key.write_bytes(new_key.read_bytes())
        with caller.connect() as connection:
            assert ("DNS", "new.test") in connection.getpeercert()["subjectAltName"]
        assert "are in use" in caplog.records[-1].message


def test_hanging_files_leave_the_last_certificates_and_revocations_in_force(ca, server_pair, tmp_path):
    alice, bob = ca.issue("alice"), ca.issue("bob")
    revoked = tmp_path / "crl.pem"
    revoked.write_bytes(ca.revoke(bob[0]))
    with port(server_pair, trusted_ca_file=ca.file, client_crl_file=revoked) as number, hanging(*server_pair, revoked):
        assert Caller(number, ca.file, alice).greeting() == "alice"
        assert "'bob' is revoked" in Caller(number, ca.file, bob).greeting()
