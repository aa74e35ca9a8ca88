"""TLS at a node's start: unusable files are refused in one line, and doubtful ones are logged."""

from __future__ import annotations

import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

from raftkv.config import ServerConfig, TlsConfig
from raftkv.errors import ConfigError
from raftkv.net.listeners.tls import Tls
from raftkv.server.certificates import open_tls
from tests.certificate_files import Authority
from tests.server.tls_port import Caller, serve

HTTP, HTTPS = ("http://127.0.0.1:2379",), ("https://127.0.0.1:2379",)


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


def open_with(*, urls: tuple[str, ...] = HTTPS, data_dir: Path = Path("unused"), **flags: Any) -> Tls | None:
    return open_tls(ServerConfig(listen_client_urls=urls, data_dir=data_dir, tls=TlsConfig(**flags)))


def encrypt(key: Path) -> None:
    loaded = serialization.load_pem_private_key(key.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"secret")
    key.write_bytes(
        loaded.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, encryption)
    )


DAMAGES: dict[str, tuple[Callable[[Path, Path, Path], Any], str]] = {
    # Changes to certificate, key and CA, and the text of the error; {c}, {k}, {a} are their paths.
    "key of another": (
        lambda c, k, a: k.write_bytes((a.parent / "other.key").read_bytes()),
        "--key-file: {k} is not the key of the certificate in --cert-file {c}",
    ),
    "encrypted key": (lambda c, k, a: encrypt(k), "--key-file: {k} is encrypted; a key without a password is needed"),
    "no certificate file": (
        lambda c, k, a: c.unlink(),
        "--cert-file: {c}: No such file or directory; a file is needed that this node may read",
    ),
    "a directory": (
        lambda c, k, a: (k.unlink(), k.mkdir()),
        "--key-file: {k}: Is a directory; a file is needed that this node may read",
    ),
    "certificate and key swapped": (
        lambda c, k, a: c.write_bytes(k.read_bytes()),
        "--cert-file: {c} holds no certificate; PEM is needed, with -----BEGIN",
    ),
    "empty key": (
        lambda c, k, a: k.write_bytes(b""),
        "--key-file: {k} holds no private key; PEM is needed, with -----BEGIN",
    ),
    "damaged certificate": (
        lambda c, k, a: c.write_bytes(c.read_bytes().replace(b"M", b"N")),
        "--cert-file, --key-file: {c} and {k} cannot be used: ",
    ),
    "empty ca": (
        lambda c, k, a: a.write_bytes(b""),
        "--trusted-ca-file: {a} holds no certificate; PEM is needed, with -----BEGIN",
    ),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_unusable_tls_files_are_named_with_their_flag(tmp_path: Path, damage: str) -> None:
    ca = Authority(tmp_path)
    certificate, key = ca.issue("server")
    ca.issue("other")
    damaging, line = DAMAGES[damage]
    damaging(certificate, key, ca.file)

    with pytest.raises(ConfigError) as raised:
        open_with(cert_file=certificate, key_file=key, trusted_ca_file=ca.file)

    message = str(raised.value)
    assert message.startswith(line.format(c=certificate, k=key, a=ca.file))
    assert "\n" not in message


@pytest.mark.parametrize("content", [None, b"", b"nonsense", b"-----BEGIN X509 CRL-----\n"])
def test_a_file_that_is_no_revocation_list_is_refused(ca: Authority, tmp_path: Path, content: bytes | None) -> None:
    revoked = tmp_path / "crl.pem"
    if content is not None:
        revoked.write_bytes(content)
    certificate, key = ca.issue("server")

    with pytest.raises(ConfigError, match=f"^--client-crl-file: {revoked}"):
        open_with(cert_file=certificate, key_file=key, trusted_ca_file=ca.file, client_crl_file=revoked)


@pytest.mark.parametrize(("since_days", "words"), [(-10, "expired on 20"), (5, "is not valid before 20")])
def test_an_expired_server_certificate_is_used_with_a_warning(
    ca: Authority, caplog: pytest.LogCaptureFixture, since_days: float, words: str
) -> None:
    certificate, key = ca.issue("server", since_days=since_days)

    assert open_with(cert_file=certificate, key_file=key)

    (line,) = caplog.messages
    assert f"--cert-file: {certificate} {words}" in line


def test_an_http_url_beside_an_https_url_causes_a_warning(ca: Authority, caplog: pytest.LogCaptureFixture) -> None:
    certificate, key = ca.issue("server")

    assert open_with(
        urls=(*HTTP, "https://127.0.0.1:2479"), cert_file=certificate, key_file=key, trusted_ca_file=ca.file
    )
    assert open_with(urls=HTTP) is None

    assert caplog.messages == [
        "http://127.0.0.1:2379 is served without TLS, and client certificates are not checked; https:// enables it"
    ]


@pytest.mark.long
def test_a_node_without_tls_does_not_import_cryptography() -> None:
    code = (
        "import sys; from raftkv.config import ServerConfig; from raftkv.server.certificates import open_tls;"
        "assert open_tls(ServerConfig()) is None; print('cryptography' in sys.modules)"
    )

    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"


# Protocol versions and ciphers


def offer(tls: Tls | None, **changes: Any) -> tuple[str, str] | str:
    """The TLS version and cipher that a client with these `changes` gets, or its error."""
    assert tls is not None
    with serve(tls) as port:
        caller = Caller(port, None)
        for name, value in changes.items():
            setattr(caller.context, name, value) if name != "ciphers" else caller.context.set_ciphers(value)
        try:
            with caller.connect() as connection:
                suite = connection.cipher()
                assert suite is not None
                return connection.version() or "", suite[0]
        except ssl.SSLError as error:
            return error.reason


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "client", "outcome"),
    [
        ({}, {}, ("TLSv1.3", "TLS_AES_256_GCM_SHA384")),
        ({}, {"maximum_version": ssl.TLSVersion.TLSv1_2}, ("TLSv1.2", "ECDHE-ECDSA-AES256-GCM-SHA384")),
        (
            {},
            {"maximum_version": ssl.TLSVersion.TLSv1_2, "ciphers": "ECDHE-ECDSA-AES128-SHA"},
            "SSLV3_ALERT_HANDSHAKE_FAILURE",
        ),
        (
            {"cipher_suites": ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",), "tls_max_version": "TLS1.2"},
            {"ciphers": "ECDHE-ECDSA-AES128-SHA"},
            ("TLSv1.2", "ECDHE-ECDSA-AES128-SHA"),
        ),
        (
            {"cipher_suites": ("TLS_AES_128_GCM_SHA256",)},
            {"maximum_version": ssl.TLSVersion.TLSv1_2},
            "TLSV1_ALERT_PROTOCOL_VERSION",
        ),
        ({"tls_max_version": "TLS1.2"}, {"minimum_version": ssl.TLSVersion.TLSv1_3}, "TLSV1_ALERT_PROTOCOL_VERSION"),
        ({"tls_min_version": "TLS1.3"}, {"maximum_version": ssl.TLSVersion.TLSv1_2}, "TLSV1_ALERT_PROTOCOL_VERSION"),
    ],
)
def test_the_tls_context_has_the_versions_and_ciphers_of_the_flags(
    ca: Authority, flags: dict[str, Any], client: dict[str, Any], outcome: Any
) -> None:
    certificate, key = ca.issue("server")

    assert offer(open_with(cert_file=certificate, key_file=key, **flags), **client) == outcome


@pytest.mark.parametrize(("wanted", "agreed"), [(["h2"], "h2"), (["http/1.1", "h2"], "h2"), (["http/1.1"], "http/1.1")])
def test_http_2_is_preferred_over_tls(ca: Authority, wanted: list[str], agreed: str) -> None:
    certificate, key = ca.issue("server", hosts=["127.0.0.1"])
    tls = open_with(cert_file=certificate, key_file=key)
    assert tls is not None
    with serve(tls) as port:
        caller = Caller(port, ca.file)
        caller.context.set_alpn_protocols(wanted)
        with caller.connect() as connection:
            assert connection.selected_alpn_protocol() == agreed


# Generated certificates


def test_a_generated_certificate_is_reused(tmp_path: Path) -> None:
    tls = open_with(auto_tls=True, data_dir=tmp_path / "data", self_signed_cert_validity=2)
    directory = tmp_path / "data" / "fixtures" / "client"
    made = (directory / "cert.pem").read_bytes()

    assert (directory / "key.pem").stat().st_mode & 0o777 == 0o600
    assert tls is not None
    with serve(tls) as port:
        assert Caller(port, directory / "cert.pem").greeting() == "None"
    open_with(auto_tls=True, data_dir=tmp_path / "data")
    assert (directory / "cert.pem").read_bytes() == made


def test_an_expired_generated_certificate_is_replaced(tmp_path: Path) -> None:
    directory = tmp_path / "fixtures" / "client"
    certificate, key = Authority(directory).issue("node", since_days=-10)
    certificate.rename(directory / "cert.pem")
    key.rename(directory / "key.pem")

    tls = open_with(auto_tls=True, data_dir=tmp_path)

    assert tls is not None
    with serve(tls) as port:
        assert Caller(port, directory / "cert.pem").greeting() == "None"


def test_a_generated_certificate_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    (tmp_path / "fixtures").write_text("in the way")

    with pytest.raises(ConfigError, match=r"^--auto-tls: cannot write to .*: "):
        open_with(auto_tls=True, data_dir=tmp_path)


def test_a_unix_socket_beside_an_https_port_needs_no_tls(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    open_with(urls=(*HTTPS, "unix:///run/kv.sock"), data_dir=tmp_path, auto_tls=True)

    assert "without TLS" not in caplog.text


@pytest.mark.parametrize("emptied", ["cert.pem", "key.pem"])
def test_a_generated_certificate_that_a_power_failure_has_emptied_is_replaced(tmp_path: Path, emptied: str) -> None:
    open_with(auto_tls=True, data_dir=tmp_path)
    (tmp_path / "fixtures" / "client" / emptied).write_bytes(b"")

    assert open_with(auto_tls=True, data_dir=tmp_path) is not None
