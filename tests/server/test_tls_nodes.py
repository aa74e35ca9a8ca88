"""Nodes with TLS: accepted clients on every route, and messages about certificates at the start."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from cryptography import x509

from tests.certificate_files import Authority
from tests.server.gateway.http import b64
from tests.server.grpc_api import Api, Failed
from tests.server.process import ServerProcess, Servers, servers_in
from tests.server.test_etcdctl import LONG_ETCDCTL_TIMEOUTS
from tests.server.tls_port import Caller
from tests.server.watching import watching
from tests.support import wait_for
from tests.tls.command import command

pytestmark = pytest.mark.long

Pair = tuple[Path, Path]
PATHS = {"/v3/kv/range": ("--data", json.dumps({"key": b64(b"k")})), "/health": (), "/metrics": ()}
"""Paths of plain HTTP, with the options of curl for them."""


def https(port: int) -> str:
    return f"https://127.0.0.1:{port}"


@contextmanager
def api_of(port: int, ca: Path, pair: Pair | None = None) -> Iterator[Api]:
    certificate, key = (None, None) if pair is None else (path.read_bytes() for path in pair)
    api = Api(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(ca.read_bytes(), key, certificate))
    yield api
    api.close()


def curl(url: str, ca: Path, pair: Pair | None = None, *flags: str) -> subprocess.CompletedProcess[str]:
    shown = () if pair is None else ("--cert", str(pair[0]), "--key", str(pair[1]))
    command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--max-time", "60", "--cacert", str(ca)]
    return subprocess.run([*command, *shown, *flags, url], capture_output=True, text=True)


def etcdctl(port: int, ca: Path, *words: str) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    flags = ["--endpoints", https(port), "--cacert", str(ca), *LONG_ETCDCTL_TIMEOUTS]
    return subprocess.run(
        ["etcdctl", *flags, *words], capture_output=True, text=True, env=environment | {"ETCDCTL_API": "3"}
    )


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


# Accepted clients


@dataclass(frozen=True)
class Guarded:
    """A node that accepts clients with a certificate for app.test that is not revoked."""

    node: ServerProcess
    grpc_port: int
    urls: dict[str, tuple[str, ...]]
    """All URLs of plain HTTP, with the options of curl for them."""


@pytest.fixture(scope="module")
def callers(ca: Authority, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Pair | None]:
    """Clients with their certificates."""
    return {
        "alice": ca.issue("alice", hosts=["app.test"]),
        "nobody": None,
        "a stranger": Authority(tmp_path_factory.mktemp("other")).issue("stranger", hosts=["app.test"]),
        "the revoked": ca.issue("mallory", hosts=["app.test"]),
        "one of another host": ca.issue("bob", hosts=["elsewhere.test"]),
    }


@pytest.fixture(scope="module", params=["one port", "a port for HTTP"])
def guarded(
    request: pytest.FixtureRequest,
    ca: Authority,
    callers: dict[str, Pair | None],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Guarded]:
    revocations = ca.directory / "crl.pem"
    revocations.write_bytes(ca.revoke(ca.directory / "mallory.pem"))
    certificate, key = ca.issue("guarded", hosts=["127.0.0.1"])
    with servers_in(tmp_path_factory.mktemp("guarded")) as servers:
        clients, http, metrics = servers.ports(3)
        parted = ("--listen-client-http-urls", https(http)) if request.param == "a port for HTTP" else ()
        node = servers.start(
            *("--listen-client-urls", https(clients), "--listen-metrics-urls", https(metrics), *parted),
            *("--cert-file", str(certificate), "--key-file", str(key)),
            *("--client-cert-auth", "--trusted-ca-file", str(ca.file), "--client-crl-file", str(revocations)),
            *("--client-cert-allowed-hostname", "app.test"),
        )
        urls = {https(http if parted else clients) + path: flags for path, flags in PATHS.items()}
        urls[https(metrics) + "/metrics"] = ()
        yield Guarded(node.ready(), clients, urls)
        assert node.stop() == 0
        assert not node.strange_lines


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_a_client_with_a_valid_certificate_can_use_every_route(
    guarded: Guarded, ca: Authority, callers: dict[str, Pair | None], version: str
) -> None:
    with api_of(guarded.grpc_port, ca.file, callers["alice"]) as api:
        assert not isinstance(api.put(b"k", b"v"), Failed)

    for url, flags in guarded.urls.items():
        done = curl(url, ca.file, callers["alice"], version, "--fail", *flags)
        assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("caller", "reason"),
    [
        ("nobody", "peer did not return a certificate"),
        ("a stranger", "unable to get local issuer certificate"),
        ("the revoked", "the certificate of 'mallory' is revoked"),
        ("one of another host", "the certificate of 'bob' is for elsewhere.test"),
    ],
)
def test_a_client_without_a_valid_certificate_is_refused_on_every_route(
    guarded: Guarded, ca: Authority, callers: dict[str, Pair | None], caller: str, reason: str
) -> None:
    with api_of(guarded.grpc_port, ca.file, callers[caller]) as api:
        with pytest.raises(grpc.RpcError) as refused:
            api.channel.unary_unary("/etcdserverpb.KV/Range")(b"", timeout=10.0)
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE

    for url in guarded.urls:
        done = curl(url, ca.file, callers[caller])
        assert done.returncode != 0, url
        assert done.stdout == ""
    guarded.node.wait_for(reason)


def test_a_client_with_a_revoked_certificate_gets_a_hint_about_it(guarded: Guarded, ca: Authority) -> None:
    pair = ("--cert", str(ca.directory / "mallory.pem"), "--key", str(ca.directory / "mallory.key"))
    endpoint = https(guarded.grpc_port)

    told = command("--endpoints", endpoint, "--cacert", str(ca.file), *pair, "--dial-timeout=5s", "get", "k")

    assert told.stderr.startswith(f"Error: cannot connect to {endpoint}: it closed the connection")
    assert "client certificate" in told.stderr


# The node's certificate


def years_valid(port: int) -> float:
    shown = x509.load_pem_x509_certificate(ssl.get_server_certificate(("127.0.0.1", port)).encode())
    return (shown.not_valid_after_utc - datetime.now(UTC)) / timedelta(days=365)


def test_clients_can_trust_a_generated_certificate(servers: Servers) -> None:
    (port,) = servers.ports(1)
    flags = ("--listen-client-urls", https(port), "--auto-tls", "--self-signed-cert-validity", "3")
    node = servers.start(*flags).ready()
    ca = node.data_dir / "fixtures" / "client" / "cert.pem"

    assert etcdctl(port, ca, "put", "k", "v").stdout == "OK\n"
    assert curl(https(port) + "/health", ca).returncode == 0
    assert 2.9 < years_valid(port) < 3.1


def test_a_node_offers_only_the_tls_versions_and_ciphers_of_its_flags(servers: Servers, ca: Authority) -> None:
    certificate, key = ca.issue("old", hosts=["127.0.0.1"])
    (port,) = servers.ports(1)
    servers.start(
        *("--listen-client-urls", https(port), "--cert-file", str(certificate), "--key-file", str(key)),
        *("--tls-min-version", "TLS1.2", "--tls-max-version", "TLS1.2"),
        *("--cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"),
    ).ready()

    with Caller(port, ca.file).connect() as connection:
        assert connection.cipher()[:2] == ("ECDHE-ECDSA-AES128-GCM-SHA256", "TLSv1.2")
    assert "alert protocol version" in curl(https(port) + "/health", ca.file, None, "--tlsv1.3").stderr
    assert etcdctl(port, ca.file, "put", "k", "v").stdout == "OK\n"
    with api_of(port, ca.file) as api:
        assert not isinstance(api.put(b"k", b"v"), Failed)


def test_renewing_a_certificate_does_not_interrupt_a_watch(servers: Servers, ca: Authority) -> None:
    certificate, key = ca.issue("renewed", hosts=["127.0.0.1"])
    (port,) = servers.ports(1)
    servers.start(
        *("--listen-client-urls", https(port), "--cert-file", str(certificate), "--key-file", str(key))
    ).ready()
    with api_of(port, ca.file) as api, watching(api) as stream:
        assert stream.created(b"k").created

        ca.issue("renewed", hosts=["127.0.0.1"], days=100)

        wait_for(lambda: years_valid(port) > 0.2)
        assert etcdctl(port, ca.file, "put", "k", "v").stdout == "OK\n"
        assert [key for _, key, _ in stream.events(1)] == [b"k"]


# Messages at the start


def test_unusable_certificates_stop_the_start_with_one_line(servers: Servers, ca: Authority) -> None:
    certificate, _ = ca.issue("one")
    _, key = ca.issue("two")
    (port,) = servers.ports(1)
    url = ("--listen-client-urls", https(port))

    assert servers.start(*url, "--cert-file", str(certificate), "--key-file", str(key)).refusal(2) == (
        f"--key-file: {key} is not the key of the certificate in --cert-file {certificate}"
    )
    assert servers.start(*url).refusal(2) == (
        f"--listen-client-urls: {https(port)} needs a certificate: --secret-file, --cert-file and --key-file, or --auto-tls"
    )


def test_an_expired_certificate_is_reported_by_node_and_client(servers: Servers, ca: Authority) -> None:
    certificate, key = ca.issue("expired", hosts=["127.0.0.1"], since_days=-10)
    (port,) = servers.ports(1)
    node = servers.start(
        *("--listen-client-urls", https(port), "--cert-file", str(certificate), "--key-file", str(key))
    ).ready()

    assert " WARNING " in node.wait_for(f"--cert-file: {certificate} expired on")
    told = command("--endpoints", https(port), "--cacert", str(ca.file), "--dial-timeout=5s", "get", "k")
    assert (told.returncode, told.stderr.count("\n")) == (1, 1)
    assert "expired" in told.stderr
