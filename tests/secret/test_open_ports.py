"""An open port needs `--insecure` if raftkv chose it, or if it undoes another protection.

A port is *open* if other hosts can reach it and it has no TLS, or is a peer port that asks for no certificate. The
*secret* is a line of text from which members derive their certificates. A `site` is a directory with a secret, in
which a test starts members.
"""

from __future__ import annotations

from pathlib import Path

import pytest

import raftkv
from raftkv.errors import ConfigError
from raftkv.net.secret import Secret
from raftkv.startup.exposure import check_exposure, record_exposure
from tests.certificate_files import Authority
from tests.cli.serve.test_protection import configured
from tests.secret.members import command, succeeds

ANY_HOST = "accept connections from any host"
ANY_MEMBER = "admit any host as a member"
ANOTHER = "although another port requires certificates"


@pytest.fixture
def settings(tmp_path, monkeypatch):
    """Return the settings of a start line, in which words in braces stand for groups of flags."""
    monkeypatch.chdir(tmp_path)
    ca = Authority(tmp_path / "ca")
    cert, key = ca.issue("node", hosts=["127.0.0.1"])
    Path("secret").write_text(Secret.create().text)
    Path("default.raftkv").mkdir()
    pair, peer_pair = f"--cert-file={cert} --key-file={key}", f"--peer-cert-file={cert} --peer-key-file={key}"
    tls = f"--listen-client-urls=https://10.0.0.1:2379 {pair}"
    groups = {
        "secret": "--secret-file=secret",
        "plain": "--listen-client-urls=http://10.0.0.1:2379",
        "tls": tls,
        "mutual": f"{tls} --trusted-ca-file={ca.file}",
        "plain_peers": "--listen-peer-urls=http://10.0.0.1:2380",
        "auto_peers": "--listen-peer-urls=https://10.0.0.1:2380 --peer-auto-tls",
        "mutual_peers": f"--listen-peer-urls=https://10.0.0.1:2380 {peer_pair} --peer-trusted-ca-file={ca.file}",
        "image": "ETCD_INSECURE=false ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380",
        "pair": pair,
        "trusting": f"RAFTKV_CACERT={ca.file}",
    }
    return lambda line: configured(line.format(**groups))


@pytest.mark.parametrize(
    "line",
    [
        "",
        "--insecure=false",
        "--join=127.0.0.1:1",
        "{plain} {plain_peers}",
        "--listen-client-urls=http://0.0.0.0:2379 --listen-peer-urls=http://[::]:2380",
        "{tls} {plain_peers}",
        "{tls} {mutual_peers}",
        "{mutual}",
        "{mutual} {mutual_peers} --listen-metrics-urls=http://0.0.0.0:2381",
        "{mutual} {mutual_peers} --listen-client-urls=https://10.0.0.1:2379,http://127.0.0.1:2378",
        "{secret} {plain} {plain_peers}",
        "{secret} {image}",
        "{secret} --join=10.0.0.2:2379",
        "{image} {mutual} {mutual_peers}",
        "--join=10.0.0.2:2379 {plain} {plain_peers}",
        "--join=https://10.0.0.2:2379 {tls} {mutual_peers}",
        "--join=https://10.0.0.2:2379 --listen-client-urls=http://127.0.0.1:2379 {mutual_peers}",
    ],
)
def test_closed_ports_loopback_and_typed_urls_need_no_flag(settings, line):
    assert check_exposure(settings(line)) is None


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("{image}", f"http://0.0.0.0:2379 would {ANY_HOST}"),
        ("{image} {mutual}", f"http://0.0.0.0:2380 would {ANY_MEMBER}, {ANOTHER}"),
        ("{image} {mutual_peers}", f"http://0.0.0.0:2379 would {ANY_HOST}, {ANOTHER}"),
        ("{image} {tls} {mutual_peers}", f"https://10.0.0.1:2379 would {ANY_HOST}"),
        ("--join=10.0.0.2:2379", f"http://0.0.0.0:2379 would {ANY_HOST}"),
        ("--join=10.0.0.2:2379 {plain}", f"http://0.0.0.0:2380 would {ANY_MEMBER}"),
        ("--join=https://10.0.0.2:2379 {pair} {mutual_peers}", f"https://0.0.0.0:2379 would {ANY_HOST}"),
        ("--join=https://10.0.0.2:2379 --auto-tls {plain_peers}", f"https://0.0.0.0:2379 would {ANY_HOST}"),
        ("--join=https://10.0.0.2:2379 {plain} {plain_peers}", f"http://10.0.0.1:2379 would {ANY_HOST}"),
        (
            "--join=10.0.0.2:2379 {trusting} --listen-client-urls=http://[::]:5 {plain_peers}",
            f"http://[::]:5 would {ANY_HOST}",
        ),
        ("{mutual} {plain_peers}", f"http://10.0.0.1:2380 would {ANY_MEMBER}, {ANOTHER}"),
        ("{mutual} {auto_peers}", f"https://10.0.0.1:2380 would {ANY_MEMBER}, {ANOTHER}"),
        ("{plain} {mutual_peers}", f"http://10.0.0.1:2379 would {ANY_HOST}, {ANOTHER}"),
        ("{mutual} --listen-client-urls=https://[::]:1,http://[::]:2", f"http://[::]:2 would {ANY_HOST}, {ANOTHER}"),
        ("{mutual} --listen-client-http-urls=http://n1.test:2", f"http://n1.test:2 would {ANY_HOST}, {ANOTHER}"),
        ("{secret} --listen-client-urls=https://[::]:1,http://[::]:2", f"http://[::]:2 would {ANY_HOST}, {ANOTHER}"),
    ],
)
def test_an_open_port_that_nobody_chose_or_that_undoes_a_protection_needs_insecure(settings, line, reason):
    with pytest.raises(ConfigError) as refusal:
        check_exposure(settings(line))

    assert str(refusal.value).startswith(f"{reason}. To close it, run `raftkv secret create FILE`")
    assert check_exposure(settings(f"{line} --insecure")) is None


@pytest.mark.parametrize(
    ("runs", "line", "is_refused"),
    [
        (["{secret} {plain} {plain_peers}"], "{plain} {plain_peers}", True),
        (["{secret}"], "{plain}", True),
        (["{secret} {plain}", ""], "{plain}", True),
        (["{mutual} {mutual_peers}"], "{tls} {mutual_peers}", True),
        (["{mutual} {mutual_peers}", "{mutual_peers}"], "{tls} {mutual_peers}", True),
        (["{tls}"], "{plain}", True),
        (["{tls} {mutual_peers}"], "{tls} {plain_peers}", True),
        (["{secret} {plain}"], "", False),
        (["{secret} {plain} {plain_peers}"], "{mutual} {mutual_peers}", False),
        (["{tls} {mutual_peers}"], "{tls} {mutual_peers}", False),
        (["{mutual} {mutual_peers}", "{tls} {mutual_peers} --insecure"], "{tls} {mutual_peers}", False),
        (["{secret} {plain}", "{plain} --insecure"], "{plain}", False),
        ([""], "{plain} {plain_peers}", False),
    ],
)
def test_a_member_requires_at_least_what_it_required_in_its_last_run(settings, runs, line, is_refused):
    for run in runs:
        record_exposure(settings(run))

    if is_refused:
        with pytest.raises(ConfigError, match="in its last run"):
            check_exposure(settings(line))
    else:
        assert check_exposure(settings(line)) is None


@pytest.mark.parametrize(("host", "is_required"), [("127.0.0.1", True), ("0.0.0.0", False)])
def test_only_an_open_port_lets_insecure_leave_authentication_as_it_was(settings, host, is_required):
    line = f"{{secret}} --insecure --listen-client-urls=https://0.0.0.0:1,http://{host}:2"

    assert settings(line).requires_authentication == is_required


def files_in(directory):
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*")}


@pytest.mark.long
def test_a_lost_flag_opens_nothing_until_the_member_gets_insecure(site):
    (member,) = site.add()
    urls = (
        f"--listen-client-urls=http://0.0.0.0:{member.client_port}",
        f"--advertise-client-urls=http://{member.endpoint}",
    )
    member.start(*urls, site.with_secret).wait()
    site.as_root("put", "a", "1")
    member.stop()
    before = files_in(member.data)

    refused = command(*member.flags(*urls))

    assert (refused.returncode, files_in(member.data)) == (2, before)
    assert "although this store required certificates in its last run" in refused.stderr
    member.start(*urls, "--insecure").wait()
    assert "user name is empty" in command(f"--endpoints={member.endpoint}", "get", "a").stderr


@pytest.mark.long
@pytest.mark.parametrize(("flags", "is_allowed"), [((), False), (("--insecure",), True)])
def test_a_member_with_an_open_peer_port_enables_authentication_only_with_insecure(site, flags, is_allowed):
    (member,) = site.add()
    urls = (f"--listen-peer-urls=http://0.0.0.0:{member.peer_port}", f"--initial-advertise-peer-urls={member.peer_url}")
    member.start(*urls, *flags).wait()
    succeeds(f"--endpoints={member.endpoint}", "user", "add", "root:x")

    enabling = command(f"--endpoints={member.endpoint}", "auth", "enable")

    assert (enabling.returncode == 0, "--secret-file FILE" not in enabling.stderr) == (is_allowed, is_allowed)


@pytest.mark.long
def test_a_store_with_users_and_typed_plain_urls_starts_without_a_flag(site):
    (member,) = site.add()
    member.start().wait()
    succeeds(f"--endpoints={member.endpoint}", "user", "add", "root:x")
    succeeds(f"--endpoints={member.endpoint}", "auth", "enable")
    member.stop()

    urls = (f"--listen-peer-urls=http://0.0.0.0:{member.peer_port}", f"--initial-advertise-peer-urls={member.peer_url}")
    member.start(*urls).wait()

    assert "Enabled" in succeeds(f"--endpoints={member.endpoint}", "--user=root:x", "auth", "enable")
    with raftkv.connect(member.endpoint, user="root", password="x") as kv:
        assert kv.put("a", "1")
