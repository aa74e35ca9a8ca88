"""TLS between real nodes: accepted peers, renewed certificates, and a running cluster that switches to TLS."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import pytest

import raftkv
from tests.certificate_files import Authority
from tests.server.process import ServerProcess, Servers, servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long

NAMES = ("n1", "n2", "n3")


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with servers_in(tmp_path) as made:
        yield made


class Cluster:
    """Three nodes, each started with the flags of the test."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        ports = servers.ports(6)
        self.peers, self.clients = dict(zip(NAMES, ports[:3], strict=True)), dict(zip(NAMES, ports[3:], strict=True))
        self.running: dict[str, ServerProcess] = {}

    def urls(self, scheme: str) -> dict[str, str]:
        return {name: f"{scheme}://127.0.0.1:{port}" for name, port in self.peers.items()}

    def start(self, name: str, urls: Mapping[str, str], *flags: str, listen: str = "") -> None:
        members = ",".join(f"{one}={url}" for one, url in urls.items())
        self.running[name] = self._servers.start(
            *("--name", name, "--initial-cluster", members, "--initial-advertise-peer-urls", urls[name]),
            *("--listen-peer-urls", listen or urls[name]),
            *("--listen-client-urls", f"http://127.0.0.1:{self.clients[name]}"),
            *flags,
            data_dir=self._servers.directory / name,
        )

    def start_all(self, urls: Mapping[str, str], flags: Callable[[str], tuple[str, ...]]) -> None:
        for name in NAMES:
            self.start(name, urls, *flags(name))
        for name in NAMES:
            self.running[name].ready()

    def client(self) -> raftkv.Client:
        return raftkv.connect([f"127.0.0.1:{port}" for port in self.clients.values()], timeout=20.0)


def certified(authority: Authority) -> Callable[[str], tuple[str, ...]]:
    """Flags for a node with a certificate of this CA, which is the only one it trusts."""

    def flags(name: str) -> tuple[str, ...]:
        certificate, key = authority.issue(name, hosts=["127.0.0.1"])
        return (
            *("--peer-cert-file", str(certificate), "--peer-key-file", str(key)),
            *("--peer-trusted-ca-file", str(authority.file)),
        )

    return flags


def test_members_refuse_peers_without_a_valid_certificate(servers: Servers, tmp_path: Path) -> None:
    authority, others = Authority(tmp_path / "peers"), Authority(tmp_path / "clients")
    cluster = Cluster(servers)
    cluster.start_all(cluster.urls("https"), certified(authority))

    with cluster.client() as client:
        client.put("key", "value")
        assert client.get("key").text == "value"

    context = ssl.create_default_context(cafile=str(authority.file))
    context.load_cert_chain(*map(str, others.issue("client", hosts=["127.0.0.1"])))
    with (
        socket.create_connection(("127.0.0.1", cluster.peers["n1"]), timeout=10) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as stranger,
        pytest.raises(ssl.SSLError),
    ):
        stranger.recv(1)  # With TLS 1.3 the refusal follows the handshake.
    cluster.running["n1"].wait_for("the TLS handshake with the member at 127.0.0.1:")


def test_a_member_can_be_replaced_by_one_with_a_new_certificate(servers: Servers, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "peers")
    flags = certified(authority)
    cluster = Cluster(servers)
    urls = cluster.urls("https")
    cluster.start_all(urls, flags)

    for name in NAMES:
        authority.issue(name, hosts=["127.0.0.1"])  # Replaces the old files.
    with cluster.client() as client:
        client.put("before", "1")
        cluster.running["n2"].stop()
        client.put("without", "2")
        cluster.start("n2", urls, *flags("n2"))
        cluster.running["n2"].ready()
        client.put("after", "3")

    cluster.running["n1"].wait_for("certificates have changed and are in use")


@pytest.mark.parametrize("asking", NAMES[:2])
def test_peer_cert_allowed_cn_applies_to_both_directions(servers: Servers, tmp_path: Path, asking: str) -> None:
    """One of two nodes connects to the other, and one of them requires a name that the other's certificate does not
    have.
    """
    authority = Authority(tmp_path / "peers")
    cluster = Cluster(servers)
    urls = {name: url for name, url in cluster.urls("https").items() if name != "n3"}
    for name in urls:
        more = ("--peer-cert-allowed-cn", name) if name == asking else ()
        cluster.start(name, urls, *certified(authority)(name), *more)

    other = next(name for name in urls if name != asking)
    cluster.running[asking].wait_for(f"the certificate names '{other}'; --peer-cert-allowed-cn: {asking}")
    with (
        raftkv.connect([f"127.0.0.1:{cluster.clients[asking]}"], timeout=2.0) as client,
        pytest.raises(raftkv.RaftkvError),
    ):
        client.put("key", "value")


def test_members_connect_with_generated_certificates(servers: Servers) -> None:
    cluster = Cluster(servers)
    cluster.start_all(cluster.urls("https"), lambda _: ("--peer-auto-tls",))

    with cluster.client() as client:
        client.put("key", "value")


def test_a_running_cluster_can_switch_to_peer_tls(servers: Servers, tmp_path: Path) -> None:
    """First every node also listens with TLS, then the members' URLs are changed, then the ports without TLS are
    removed.
    """
    flags = certified(Authority(tmp_path / "peers"))
    cluster = Cluster(servers)
    plain = cluster.urls("http")
    secure = {name: f"https://127.0.0.1:{port}" for name, port in zip(NAMES, servers.ports(3), strict=True)}
    cluster.start_all(plain, lambda _: ())
    with cluster.client() as client:
        client.put("plain", "1")
        for name in NAMES:
            cluster.running[name].stop()
            cluster.start(name, plain, *flags(name), listen=f"{plain[name]},{secure[name]}")
            cluster.running[name].ready()
            client.put("both", name)
        members = {member.name: member.id for member in client.members()}
        for name in NAMES:
            client.update_member(members[name], secure[name])
            client.put("told", name)
        for name in NAMES:
            cluster.running[name].stop()
            cluster.start(name, plain, *flags(name), listen=secure[name])
            cluster.running[name].ready()
            client.put("secure", name)

        wait_for(lambda: client.get("secure").text == "n3")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (("--listen-peer-urls", "https://127.0.0.1:{}"), "--listen-peer-urls: https://127.0.0.1:"),
        (("--peer-cert-file", "x.pem"), "--peer-cert-file: needs --peer-key-file as well"),
        (
            ("--listen-peer-urls", "https://127.0.0.1:{}", "--peer-cert-file", "x.pem", "--peer-key-file", "x.key"),
            "--peer-cert-file: x.pem: No such file",
        ),
        (("--peer-cert-file", "x.pem", "--peer-key-file", "x.key"), "--peer-cert-file: would not protect http://"),
        (("--peer-cert-allowed-cn", "n1"), "--peer-cert-allowed-cn: checks peers' certificates"),
        (
            ("--peer-crl-file", "x.pem"),
            "--peer-crl-file: checks peers' certificates; --peer-trusted-ca-file is needed",
        ),
    ],
)
def test_invalid_peer_tls_flags_are_refused_in_one_line(
    servers: Servers, flags: tuple[str, ...], expected: str
) -> None:
    (port,) = servers.ports(1)

    line = servers.start(*(flag.format(port) for flag in flags)).refusal(code=2)

    assert expected in line
