"""A flag that asks for TLS or authentication takes effect, or stops the start.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raftkv.cli.serve.command import serve
from raftkv.cli.serve.node_config import config_from
from raftkv.config import ServerConfig
from raftkv.errors import ConfigError

PAIR = "--cert-file=c --key-file=k"
PEER_PAIR = "--peer-cert-file=c --peer-key-file=k"
HTTPS = "--listen-client-urls=https://127.0.0.1:1"
PEER_HTTPS = "--listen-peer-urls=https://127.0.0.1:2"


@pytest.fixture(autouse=True)
def alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("RAFTKV_", "ETCD_"))]:
        monkeypatch.delenv(name)


def configured(line: str) -> ServerConfig:
    """The settings of a start line. A word with `=` and without dashes is a variable."""
    with pytest.MonkeyPatch.context() as patch:
        for word in line.split():
            if not word.startswith("-"):
                patch.setenv(*word.split("=", 1))
        context = serve.make_context("serve", [word for word in line.split() if word.startswith("-")])
        return config_from(context.params, given=context.obj.where.keys())


@pytest.mark.parametrize(
    ("line", "text"),
    [
        (
            f"{PAIR} --trusted-ca-file=ca --client-cert-auth",
            "--client-cert-auth: would not protect http://127.0.0.1:2379",
        ),
        ("--trusted-ca-file=ca", "--trusted-ca-file: would not protect .* https:// URL in --listen-client-urls"),
        (PAIR, "--cert-file: would not protect"),
        ("--auto-tls", "--auto-tls: would not protect"),
        (f"{PAIR} --trusted-ca-file=ca --listen-metrics-urls=https://127.0.0.1:3", "--trusted-ca-file: would not"),
        (PEER_PAIR, "--peer-cert-file: would not protect .* https:// URL in --listen-peer-urls"),
        ("--peer-auto-tls", "--peer-auto-tls: would not protect"),
        ("--peer-trusted-ca-file=ca", "--peer-trusted-ca-file: would not protect"),
        (f"{PAIR} {HTTPS} --client-cert-auth", "--client-cert-auth: needs --trusted-ca-file"),
        (f"{PEER_PAIR} {PEER_HTTPS} --peer-client-cert-auth", "--peer-client-cert-auth: needs --peer-trusted-ca-file"),
        ("--tie-breaker=http://127.0.0.1:4 --tie-breaker-trusted-ca-file=ca", "--tie-breaker: has http://"),
        ("ETCD_ROOT_PASSWORD=sesame", r"\$ETCD_ROOT_PASSWORD: does not turn authentication on"),
        ("ETCD_ROOT_PASSWORD_FILE=secret", r"\$ETCD_ROOT_PASSWORD_FILE: does not"),
        ("ALLOW_NONE_AUTHENTICATION=no", r"\$ALLOW_NONE_AUTHENTICATION: does not"),
        (f"{PAIR} {HTTPS} ETCD_CA_FILE=ca", r"\$ETCD_CA_FILE is unknown, .* did you mean --trusted-ca-file"),
        ("ETCD_PEER_CA_FILE=ca", r"\$ETCD_PEER_CA_FILE is unknown, .* did you mean --peer-trusted-ca-file"),
        ("RAFTKV_CLIENT_CERT_AUHT=true", r"\$RAFTKV_CLIENT_CERT_AUHT is unknown"),
    ],
)
def test_a_protection_without_effect_stops_the_start(line: str, text: str) -> None:
    with pytest.raises(ConfigError, match=f"^{text}") as refusal:
        configured(line)

    assert "sesame" not in str(refusal.value)


@pytest.mark.parametrize(
    "line",
    [
        (
            f"{PAIR} {HTTPS} --trusted-ca-file=ca --client-cert-auth=true {PEER_PAIR} {PEER_HTTPS} --peer-trusted-ca-file=ca"
            " --peer-client-cert-auth=true --listen-metrics-urls=http://127.0.0.1:3"
        ),
        f"{PAIR} {HTTPS},http://127.0.0.1:3 --trusted-ca-file=ca {PEER_PAIR} {PEER_HTTPS},http://127.0.0.1:4",
        f"{PAIR} --listen-metrics-urls=https://127.0.0.1:3",
        f"{PEER_PAIR} --listen-peer-urls=unix:///tmp/peer.sock",
        "--client-cert-auth=false --peer-auto-tls=false --tls-min-version=TLS1.2",
        "ETCD_ROOT_PASSWORD= ALLOW_NONE_AUTHENTICATION=yes ETCD_CLIENT_CERT_AUHT=false",
        "ETCD_CA_CERT_FILE=ca ETCD_CACERT=ca ETCD_CERT=c ETCD_CLIENT_CERT=c",
        f"{PAIR} {HTTPS} --trusted-ca-file=ca ETCD_CA_FILE=ca",
    ],
    ids=["kubeadm", "http beside https", "metrics", "socket", "off", "open Bitnami", "for clients", "old and new name"],
)
def test_other_start_lines_are_accepted(line: str) -> None:
    assert configured(line).name == "default"


@pytest.mark.parametrize(
    ("content", "beside", "text"),
    [
        ("name: a", "--trusted-ca-file=ca", "--trusted-ca-file: would be ignored, because f.yml replaces all flags"),
        ("name: a", "ETCD_AUDIT_LOG=audit", r"--audit-log \(\$ETCD_AUDIT_LOG\): would be ignored"),
        ("enable-grpc-gateway: true", "--enable-grpc-gateway=false", "--enable-grpc-gateway: would be ignored"),
        ("trusted_ca_file: ca", "", "f.yml, line 1: trusted_ca_file is unknown, .* --trusted-ca-file"),
        ("client-transport-security:\n  allowed-cn: a", "", "f.yml, line 2: allowed-cn in .* is not supported"),
        ("peer-transport-security:\n  peer-client-cert-auth: true", "", "f.yml, line 2: .* would protect nothing"),
    ],
)
def test_a_protection_that_a_config_file_would_lose_stops_the_start(content: str, beside: str, text: str) -> None:
    Path("f.yml").write_text(content)

    with pytest.raises(ConfigError, match=f"^{text}"):
        configured(f"--config-file=f.yml {beside}")


@pytest.mark.parametrize(
    ("content", "beside", "variable", "same_as"),
    [
        ("", "", "false", "--insecure=false"),
        ("", "--insecure=false", "", "--insecure=false"),
        ("", "", "true", "--insecure"),
        ("", "--insecure", "false", "--insecure"),
        ("insecure: true", "", "false", "--insecure"),
        ("insecure: false", "--insecure", "", "--insecure=false"),
        ("", "", "", ""),
    ],
)
def test_insecure_counts_beside_a_config_file_that_does_not_set_it(monkeypatch, content, beside, variable, same_as):
    urls = "listen-client-urls", "http://192.0.2.1:2379"
    expected = configured(f"--{'='.join(urls)} {same_as}")
    Path("f.yml").write_text(f"{': '.join(urls)}\n{content}")
    monkeypatch.setenv("ETCD_INSECURE", variable)

    assert configured(f"--config-file=f.yml {beside}") == expected


def test_a_config_file_still_replaces_other_flags_and_protections_that_it_has_itself() -> None:
    Path("f.yml").write_text("audit-log: kept\npeer-transport-security:\n  peer-client-cert-auth: false")

    config = configured("--config-file=f.yml --audit-log=lost --name=lost --client-cert-auth=false --host-whitelist=*")

    assert (config.name, config.audit_log) == ("default", "kept")
