"""The reasons are OpenSSL's names of errors and alerts. `tests/tls` covers most of them with real servers."""

from __future__ import annotations

import socket
import ssl

import pytest

from raftkv.net.connect_reason import reason_of


def ssl_error(reason: str) -> ssl.SSLError:
    error = ssl.SSLError(1, f"[SSL: {reason}] {reason.lower()}")
    error.reason = reason
    return error


@pytest.mark.parametrize(
    ("reason", "told"),
    [
        ("TLSV13_ALERT_CERTIFICATE_REQUIRED", "it requires a client certificate from a CA that it trusts"),
        ("SSLV3_ALERT_BAD_CERTIFICATE", "it requires a client certificate from a CA that it trusts"),
        ("TLSV1_ALERT_UNKNOWN_CA", "it requires a client certificate from a CA that it trusts"),
        ("SSLV3_ALERT_CERTIFICATE_EXPIRED", "the client certificate has expired, or that of its CA"),
        ("SSLV3_ALERT_HANDSHAKE_FAILURE", "or supports none of the ciphers offered here"),
        ("TLSV1_ALERT_PROTOCOL_VERSION", "it refused the TLS handshake: protocol version"),
        ("WRONG_VERSION_NUMBER", "it does not use TLS"),
    ],
)
def test_a_tls_alert_is_reported_with_its_meaning(reason: str, told: str) -> None:
    assert told in reason_of(ssl_error(reason), tls=True)


def test_an_unknown_host_name_is_reported_with_the_resolvers_text() -> None:
    assert reason_of(socket.gaierror(-2, "Name or service not known")) == "name or service not known"
