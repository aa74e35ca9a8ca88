"""etcd's flags for TLS, and contradictions between them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import ConfigError
from raftkv.net.tls_config import TlsConfig

A = Path("a.pem")


@pytest.mark.parametrize(
    ("flags", "line"),
    [
        ({"cert_file": A}, "--cert-file: needs --key-file as well; give both or neither"),
        ({"key_file": A}, "--key-file: needs --cert-file as well; give both or neither"),
        ({"client_cert_file": A}, "--client-cert-file: needs --client-key-file as well; give both or neither"),
        ({"tls_min_version": "TLS1.1"}, "--tls-min-version: 'TLS1.1' is unknown; allowed are TLS1.2, TLS1.3"),
        ({"tls_max_version": "1.3"}, "--tls-max-version: '1.3' is unknown; allowed are TLS1.2, TLS1.3"),
        (
            {"tls_min_version": "TLS1.3", "tls_max_version": "TLS1.2"},
            "--tls-min-version: TLS1.3 is above --tls-max-version TLS1.2",
        ),
        (
            {"client_crl_file": A},
            "--client-crl-file: checks clients' certificates; --trusted-ca-file is needed to request them",
        ),
        (
            {"client_cert_allowed_hostname": ("a",)},
            "--client-cert-allowed-hostname: checks clients' certificates; --trusted-ca-file is needed to request them",
        ),
        (
            {"self_signed_cert_validity": 0},
            "--self-signed-cert-validity: 0 is out of range; allowed are 1 to 100 years",
        ),
        (
            {"cipher_suites": ("TLS_AES_128_GCM_SHA256",), "tls_min_version": "TLS1.3"},
            "--cipher-suites: the cipher suites of TLS 1.3 cannot be chosen; allowed with --tls-min-version TLS1.2",
        ),
        (
            {"cipher_suites": ("TLS_AES_128_GCM_SHA256",), "tls_max_version": "TLS1.2"},
            "--cipher-suites: lists only suites of TLS 1.3, but --tls-max-version is TLS1.2",
        ),
    ],
)
def test_contradicting_tls_flags_are_refused_in_one_line(flags: dict[str, Any], line: str) -> None:
    with pytest.raises(ConfigError) as raised:
        TlsConfig(**flags)
    assert str(raised.value) == line


@pytest.mark.parametrize("suite", ["TLS_RSA_WITH_RC4_128_SHA", "ECDHE-RSA-AES128-GCM-SHA256", "all"])
def test_an_unknown_cipher_suite_is_refused_with_the_available_ones(suite: str) -> None:
    with pytest.raises(ConfigError) as raised:
        TlsConfig(cipher_suites=("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", suite))
    assert str(raised.value).startswith(
        f"--cipher-suites: {suite!r} is not supported; allowed are TLS_ECDHE_ECDSA_WITH_AES"
    )


def test_cipher_suites_can_be_given_by_their_go_names() -> None:
    config = TlsConfig(
        cipher_suites=("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA")
    )

    assert config.openssl_suites == ("ECDHE-RSA-CHACHA20-POLY1305", "AES128-SHA")
