"""Every mistake with certificates is reported with its reason: at once if the client can detect it, otherwise within
the deadline.

The fixture `site` has servers with and without TLS, of raftkv or of etcd, and the certificates for them.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import raftkv
from tests.tls.certificates import Issued
from tests.tls.command import command
from tests.tls.conftest import Site

pytestmark = pytest.mark.long

Changes = dict[str, Any]


def pair(issued: Issued) -> Changes:
    return {"cert": issued.cert, "key": issued.key}


MISTAKES: dict[str, tuple[Callable[[Site], str], Callable[[Site], Changes], str]] = {
    "no client certificate": (lambda site: site.secure, lambda _: {"cert": None, "key": None}, "client certificate"),
    "a stranger's certificate": (lambda site: site.secure, lambda site: pair(site.stranger), "client certificate"),
    "an unknown authority": (lambda site: site.secure, lambda site: {"ca_cert": site.stranger_ca}, "not trusted here"),
    "public authorities only": (lambda site: site.secure, lambda _: {"ca_cert": None}, "not trusted here"),
    "another name": (lambda site: site.misnamed, lambda _: {}, "for another name"),
    "a server without TLS": (lambda site: site.plain.replace("http:", "https:"), lambda _: {}, "does not use TLS"),
    "a server with TLS": (lambda site: site.secure.replace("https:", "http:"), lambda _: {}, "wants TLS"),
}


@pytest.mark.rotated
@pytest.mark.parametrize("name", MISTAKES)
def test_calls_and_commands_give_the_reason_of_a_failed_tls_connection(site: Site, name: str) -> None:
    endpoint, changes, reason = MISTAKES[name]
    credentials = site.credentials | changes(site)
    timeout_s = 1.2 if credentials["ca_cert"] else 5  # Loading the public authorities is slow on a busy host.
    with raftkv.connect(endpoint(site), timeout=timeout_s, **credentials) as kv:
        with pytest.raises(raftkv.DeadlineExceeded, match=reason) as late:
            kv.put("k", "v")
        with pytest.raises(raftkv.DeadlineExceeded, match=reason), kv.watch("k"):
            pass
        with pytest.raises(raftkv.Unavailable, match=reason):
            kv.snapshot("never written")
    assert late.value.outcome is raftkv.Outcome.NOT_APPLIED

    words = [f"{flag}={credentials[key]}" for flag, key in FLAGS.items() if credentials[key]]
    refused = command("--endpoints", endpoint(site), f"--dial-timeout={timeout_s}s", *words, "put", "k", "v")
    assert refused.returncode == 1
    assert reason in refused.stderr
    assert refused.stderr.count("\n") == 1


FLAGS = {"--cacert": "ca_cert", "--cert": "cert", "--key": "key"}


def test_every_endpoint_must_present_a_valid_certificate(site: Site) -> None:
    """CVE-2020-15114: an endpoint without one must not be used."""
    with raftkv.connect([site.misnamed, site.secure], **site.credentials) as kv:
        kv.put("several", "v")
        assert kv.status(endpoint=site.secure).leader
        with pytest.raises(raftkv.RequestError, match="for another name"):
            kv.status(endpoint=site.misnamed, timeout=1)


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"ca_cert": "/does/not/exist"}, "ca_cert: /does/not/exist: No such file or directory"),
        ({"ca_cert": "/"}, "ca_cert: /: Is a directory"),
        ({"ca_cert": "/dev/null"}, "ca_cert: /dev/null holds no certificate in PEM form"),
        ({"ca_cert": b""}, "ca_cert holds no certificate in PEM form"),
        ({"ca_cert": ""}, "ca_cert is empty; allowed: a path, or PEM as bytes"),
        ({"ca_cert": "-----BEGIN CERTIFICATE-----"}, "ca_cert is PEM text in a str; allowed: a path, or PEM as bytes"),
        ({"ca_cert": 1}, "ca_cert has the type int; allowed: a path, or PEM as bytes"),
        ({"cert": "a.crt"}, "cert is given without key; allowed: both, or neither"),
        ({"key": "a.key"}, "key is given without cert; allowed: both, or neither"),
    ],
)
def test_connect_refuses_unusable_certificates_in_one_line(given: Changes, told: str) -> None:
    for connect in (raftkv.connect, raftkv.aio.connect):
        with pytest.raises(raftkv.ConfigError) as refused:
            connect("https://127.0.0.1:1", **given)
        assert str(refused.value) == told


def test_a_key_that_does_not_match_the_certificate_is_refused(site: Site) -> None:
    words = {"cert": site.client.cert, "key": site.stranger.key}
    with pytest.raises(raftkv.ConfigError, match="cert and key do not belong together"):
        raftkv.connect(site.secure, **words)

    refused = command("--cert", str(site.client.cert), "--key", str(site.stranger.key), "get", "k")
    assert refused.returncode == 2
    assert refused.stderr.startswith("Error: --cert and --key do not belong together")


def test_an_encrypted_private_key_is_refused(site: Site, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_text("-----BEGIN ENCRYPTED PRIVATE KEY-----\n")
    with pytest.raises(raftkv.ConfigError, match="is encrypted; allowed: a key without a password"):
        raftkv.connect(site.secure, cert=site.client.cert, key=key)


def test_a_server_without_a_tls_handshake_causes_a_timeout(site: Site) -> None:
    limits = raftkv.Limits(connect_timeout_s=0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"https://127.0.0.1:{silent.getsockname()[1]}"
        with (
            raftkv.connect(endpoint, timeout=1, limits=limits, **site.credentials) as kv,
            pytest.raises(raftkv.DeadlineExceeded, match=f"cannot connect to {endpoint}: no answer"),
        ):
            kv.get("k")
