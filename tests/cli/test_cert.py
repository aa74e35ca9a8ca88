"""`raftkv cert`: one command makes what a cluster with TLS needs, and an authority is replaced while the cluster serves."""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

import raftkv as library
from raftkv.cli.certificate_directory import CertificateDirectory
from raftkv.net.certificates import make_authority
from tests.cli.conftest import Command
from tests.server.process import servers_in
from tests.server.test_peer_tls import NAMES, Cluster


def serial_of(file: Path) -> str:
    return str(ssl._ssl._test_decode_cert(str(file))["serialNumber"])  # type: ignore[attr-defined]


@pytest.mark.long
def test_a_cluster_serves_while_its_authority_is_replaced(tmp_path: Path, raftkv: Command) -> None:
    certs = tmp_path / "certs"
    at = f"--dir={certs}"
    assert raftkv("cert", "create", at, *(f"{name}=127.0.0.1" for name in NAMES)).code == 0

    with servers_in(tmp_path) as servers:
        cluster = Cluster(servers)
        urls = cluster.urls("https")

        def start(name: str) -> None:
            own = certs / name
            client_url = f"https://127.0.0.1:{cluster.clients[name]}"
            cluster.start(
                *(name, urls, "--listen-client-urls", client_url, "--advertise-client-urls", client_url),
                *("--cert-file", f"{own}/node.pem", "--key-file", f"{own}/node.key"),
                *("--trusted-ca-file", f"{own}/ca.pem", "--peer-trusted-ca-file", f"{own}/peer-ca.pem"),
                *("--peer-cert-file", f"{own}/peer.pem", "--peer-key-file", f"{own}/peer.key"),
            )

        for name in NAMES:
            start(name)
        root = certs / "root"
        with library.connect(
            [f"https://127.0.0.1:{port}" for port in cluster.clients.values()],
            timeout=30.0,
            ca_cert=root / "ca.pem",
            cert=root / "client.pem",
            key=root / "client.key",
        ) as kv:
            kv.put("authority", "old")
            before = serial_of(certs / "n2/node.pem")
            for step in (["replace-authority"], ["renew"], ["replace-authority", "--finish"]):
                assert raftkv("cert", *step, at).code == 0
                kv.put("authority", step[0])
                cluster.running["n2"].stop()  # Whoever connects from now on uses the new files.
                kv.put("without", "n2")
                start("n2")
                cluster.running["n2"].ready()

    assert serial_of(certs / "n2/node.pem") != before
    assert (certs / "n1/ca.pem").read_text().count("BEGIN") == 1


@pytest.mark.long
def test_the_old_authority_is_not_dropped_before_its_certificates(tmp_path: Path, raftkv: Command) -> None:
    at = f"--dir={tmp_path}/certs"
    raftkv("cert", "create", at, "n1=10.0.0.1")
    raftkv("cert", "replace-authority", at)

    refused = raftkv("cert", "replace-authority", "--finish", at)

    assert refused.code == 2
    assert b"node.pem is signed by the old CA; first run raftkv cert renew" in refused.err


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["create"], "no member and no client is given"),
        (["create", "n1"], "'n1' names no host; allowed: NAME=HOST[,HOST...]"),
        (["create", "../n1=10.0.0.1"], "'../n1' is not a valid name for a directory"),
        (["renew"], "has no certificates; first run raftkv cert create"),
    ],
)
def test_a_mistake_is_one_line(tmp_path: Path, raftkv: Command, words: list[str], told: str) -> None:
    refused = raftkv("cert", *words, f"--dir={tmp_path}/certs")

    assert refused.code != 0
    assert told in refused.err.decode()


@pytest.mark.long
@pytest.mark.parametrize("wrong", ["n2=10.0.0.2:2380", "n2=https://10.0.0.3", "n2=bücher.example", f"{'n' * 70}=a"])
def test_no_certificate_is_created_if_a_host_or_a_name_is_invalid(tmp_path, raftkv, wrong):
    done = raftkv("cert", "create", "--dir", str(tmp_path / "certs"), "n1=[::1],*.example.com,a_b", wrong)

    assert (done.code, done.err.count(b"\n"), list(tmp_path.iterdir())) == (128, 1, [])
    assert wrong.encode()[3:20] in done.err


def test_replacing_the_authority_twice_keeps_all_certificates_valid(tmp_path: Path) -> None:
    files = CertificateDirectory(tmp_path)
    files.add_member("n1", ["10.0.0.1"])
    files.replace_authorities()

    files.replace_authorities()

    for kind, authority in (("node", "ca"), ("peer", "peer-ca")):
        certificate = x509.load_pem_x509_certificate((tmp_path / f"n1/{kind}.pem").read_bytes())
        trusted = x509.load_pem_x509_certificates((tmp_path / f"n1/{authority}.pem").read_bytes())
        certificate.verify_directly_issued_by(trusted[-1])


def end_of(file: Path) -> datetime:
    return x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc


@pytest.mark.long
def test_no_certificate_outlives_its_authority(tmp_path, raftkv):
    first = raftkv("cert", "create", f"--dir={tmp_path}", "n1=127.0.0.1", "--valid-for=7300d")
    assert (first.err, end_of(tmp_path / "n1/node.pem").year - datetime.now(UTC).year >= 19) == (b"", True)

    renewed = raftkv("cert", "renew", f"--dir={tmp_path}", "--valid-for=9000d")

    assert end_of(tmp_path / "n1/node.pem") == end_of(tmp_path / "n1/ca.pem")
    assert (renewed.code, b"replace-authority" in renewed.err) == (0, True)


@pytest.mark.long
def test_an_expired_authority_issues_nothing(tmp_path, raftkv):
    (tmp_path / "authority").mkdir()
    expired = make_authority("old", valid_for=timedelta(days=1), since=datetime(2020, 1, 1, tzinfo=UTC))
    expired.write(tmp_path / "authority/ca.pem", tmp_path / "authority/ca.key")

    assert b"has expired on 2020-01-02" in raftkv("cert", "create", f"--dir={tmp_path}", "--client=app").err


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
def test_a_key_that_root_renews_keeps_its_owner(tmp_path):
    CertificateDirectory(tmp_path).add_client("app")
    os.chown(tmp_path / "app/client.key", 4000, 4000)

    CertificateDirectory(tmp_path).renew()

    assert (tmp_path / "app/client.key").stat().st_uid == 4000


def test_the_printed_flags_let_the_certificate_in_the_printed_folder_log_in(tmp_path: Path, raftkv: Command) -> None:
    printed = raftkv("cert", "create", f"--dir={tmp_path}", "n1=127.0.0.1").out.decode()

    assert "--client-cert-auth" in printed.split()
    assert Path(printed.partition("client.key from ")[2].splitlines()[0], "client.pem").exists()
