"""The flags of `raftkv serve`: errors in one line with the allowed values, and environment variables in place of
flags.

A drill (`raftkv drill`) injects faults into a running cluster. docs/glossary.md explains *secret*.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from pathlib import Path

import pytest
import uvloop

from raftkv.cli.main import run
from raftkv.cli.serve import command as serve
from raftkv.config import ServerConfig
from raftkv.pb import rpc_pb2
from raftkv.startup import node_process
from raftkv.startup.facts import check_start
from tests.server.grpc_api import Api
from tests.server.process import Servers

pytestmark = pytest.mark.long

N1 = "n1=http://127.0.0.1:1"

REFUSED: dict[str, tuple[tuple[str, ...], tuple[str, ...]]] = {
    # Flags, and the texts that the line must contain.
    "unknown flag": (("--bogus",), ("--bogus", "allowed: --name")),
    "flag without value": (("--name",), ("--name",)),
    "an argument": (("extra",), ("extra",)),
    "not a number": (("--heartbeat-interval", "fast"), ("--heartbeat-interval", "fast")),
    "negative number": (("--snapshot-count", "-1"), ("--snapshot-count", "-1", "1 to 1000000000")),
    "heartbeat too short": (("--heartbeat-interval", "9"), ("--heartbeat-interval", "10 to 10000 ms")),
    "heartbeat too long": (("--heartbeat-interval", "10001"), ("--heartbeat-interval", "10 to 10000 ms")),
    "election too short": (("--election-timeout", "49"), ("--election-timeout", "50 to 50000 ms")),
    "election too long": (("--election-timeout", "50001"), ("--election-timeout", "50 to 50000 ms")),
    "election below heartbeats": (
        ("--election-timeout", "400", "--heartbeat-interval", "100"),
        ("--election-timeout", "400 ms", "100 ms"),
    ),
    "quota too small": (("--quota-backend-bytes", "1"), ("--quota-backend-bytes", "1048576 to")),
    "check time is no duration": (("--corrupt-check-time", "soon"), ("corrupt-check-time", "soon", "such as 300ms")),
    "check time, by etcd's name": (("--experimental-corrupt-check-time", "-1s"), ("corrupt-check-time", "-1s")),
    "check time absurd": (("--corrupt-check-time", "9000h"), ("--corrupt-check-time", "0 to 2592000000 ms")),
    "compaction mode": (("--auto-compaction-mode", "daily"), ("--auto-compaction-mode", "'periodic', 'revision'")),
    "retention": (("--auto-compaction-retention", "-1"), ("--auto-compaction-retention", "'-1'", "such as 30m")),
    "retention too short": (("--auto-compaction-retention", "1ms"), ("--auto-compaction-retention", "100 to")),
    "a time as a number of revisions": (
        ("--auto-compaction-mode", "revision", "--auto-compaction-retention", "10m"),
        ("--auto-compaction-retention", "'10m'", "a number of revisions"),
    ),
    "request too small": (("--max-request-bytes", "0"), ("--max-request-bytes", "1024 to 67108864")),
    "request absurd": (("--max-request-bytes", "9" * 40), ("--max-request-bytes", "1024 to 67108864")),
    "no txn operations": (("--max-txn-ops", "0"), ("--max-txn-ops", "1 to 100000")),
    "log level": (("--log-level", "loud"), ("--log-level", "loud", "'debug', 'info', 'warn', 'error'")),
    "log format": (("--log-format", "xml"), ("--log-format", "xml", "'console', 'json'")),
    "log into nowhere": (("--log-outputs", "gone/log"), ("--log-outputs", "gone/log", "allowed are stderr")),
    "discovery": (("-discovery", "https://d/1"), ("--discovery", "--initial-cluster")),
    "a switch with a word": (("--auto-tls=maybe",), ("--auto-tls", "maybe", "neither true nor false")),
    "a file that is not there": (("--config-file", "gone.yml"), ("--config-file", "gone.yml", "No such file")),
    "cluster state": (("--initial-cluster-state", "old"), ("--initial-cluster-state", "'new', 'existing'")),
    "name": (("--name", "a=b"), ("--name", "'a=b'", "allowed is printable text of up to 255 bytes, without ','")),
    "name is a path": (("--name", "../n1"), ("--name", "'../n1'", "--data-dir")),
    "client url": (("--listen-client-urls", "nonsense"), ("--listen-client-urls", "nonsense", "http://host:port")),
    "client url without port": (("--listen-client-urls", "http://h"), ("--listen-client-urls", "http://host:port")),
    "client url with path": (("--listen-client-urls", "http://h:1/x"), ("--listen-client-urls", "http://host:port")),
    "port out of range": (("--listen-client-urls", "http://h:65536"), ("--listen-client-urls", "65536")),
    "port zero": (("--initial-cluster", "default=http://h:0,n2=http://h:1"), ("--initial-cluster", "1 to 65535")),
    "no client url": (("--listen-client-urls", ""), ("--listen-client-urls", "is empty")),
    "url with a user": (("--listen-client-urls", "http://u:p@h:1"), ("--listen-client-urls", "http://host:port")),
    "member without a name": (("--initial-cluster", "=http://h:1"), ("--initial-cluster", "NAME=http://host:port")),
    "tls": (
        ("--listen-peer-urls", "https://h:1"),
        (
            "--listen-peer-urls",
            "a certificate: --secret-file, --peer-cert-file and --peer-key-file, or --peer-auto-tls",
        ),
    ),
    "tls without certificate": (
        ("--listen-client-urls", "https://h:1"),
        ("--listen-client-urls", "--cert-file", "--auto-tls"),
    ),
    "advertised url": (("--advertise-client-urls", "h:1"), ("--advertise-client-urls", "http://host:port")),
    "only commas": (("--listen-client-urls", ","), ("--listen-client-urls", "no URL given")),
    "cluster without names": (("--initial-cluster", "http://h:1"), ("--initial-cluster", "NAME=http://host:port")),
    "cluster without this node": (
        ("--name", "n9", "--initial-cluster", f"{N1},n2=http://127.0.0.1:2"),
        ("--initial-cluster", "n1, n2", "not this node", "n9"),
    ),
    "two members, one url": (
        ("--name", "n1", "--initial-cluster", f"{N1},n2=http://127.0.0.1:1"),
        ("--initial-cluster", "n1", "n2", "share the URL http://127.0.0.1:1"),
    ),
    "cluster has this node elsewhere": (
        ("--name", "n1", "--initial-cluster", N1, "--initial-advertise-peer-urls", "http://127.0.0.1:2"),
        ("--initial-cluster", "http://127.0.0.1:1", "--initial-advertise-peer-urls", "http://127.0.0.1:2"),
    ),
    "dial without address": (("--peer-dial", "n2"), ("--peer-dial", "NAME=HOST:PORT")),
    "dial a stranger": (("--peer-dial", "n2=h:1"), ("--peer-dial", "'n2' is no member", "default")),
    "dial port": (("--peer-dial", "n2=h:99999"), ("--peer-dial", "NAME=HOST:PORT")),
    "empty token": (("--initial-cluster-token", ""), ("--initial-cluster-token", "empty")),
    "one port twice": (
        ("--listen-client-urls", "http://127.0.0.1:7", "--listen-peer-urls", "http://127.0.0.1:7"),
        ("--listen-client-urls", "--listen-peer-urls", "http://127.0.0.1:7"),
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_an_invalid_flag_of_serve_is_refused_with_the_allowed_values(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, case: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(node_process, "next_step", lambda *_: pytest.fail("it was not refused"))
    flags, expected = REFUSED[case]

    code = run(["serve", *flags])

    (line,) = capsys.readouterr().err.splitlines()
    assert (code, line[:7]) == (2, "Error: ")
    assert all(part in line for part in expected), line
    assert not list(tmp_path.iterdir()), "a node that was refused left something behind"


@pytest.fixture
def configured(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., ServerConfig]:
    """The configuration with which a node would run."""
    seen: list[ServerConfig] = []

    async def remember(config: ServerConfig, *, join: str = "", **_: object) -> None:
        check_start(config, is_joining=bool(join))
        seen.append(config)

    def start(*flags: str) -> ServerConfig:
        assert run(["serve", *flags]) == 0
        return seen.pop()

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(serve, "run", remember)
    monkeypatch.setattr(uvloop, "run", asyncio.run)
    return start


def test_without_a_data_dir_a_node_does_not_start_empty_beside_the_data_of_etcd(
    configured: Callable[..., ServerConfig], capsys: pytest.CaptureFixture[str]
) -> None:
    Path("pantry.etcd/member").mkdir(parents=True)

    assert run(["serve", "--name", "pantry"]) == 1

    (line,) = capsys.readouterr().err.splitlines()
    assert re.search(r"pantry\.etcd is a data directory of etcd.*--data-dir pantry\.raftkv.*raftkv migrate", line)
    assert configured("--name", "pantry", "--data-dir", "pantry.raftkv").data_dir == Path("pantry.raftkv")


def test_a_node_that_has_its_own_directory_starts_beside_the_data_of_etcd(
    configured: Callable[..., ServerConfig],
) -> None:
    Path("pantry.etcd/member").mkdir(parents=True)
    Path("pantry.raftkv").mkdir()

    assert configured("--name", "pantry").data_dir == Path("pantry.raftkv")


def test_defaults_of_etcds_flags_are_accepted(configured: Callable[..., ServerConfig]) -> None:
    spelled_out = """
        --name default --snapshot-count 100000 --heartbeat-interval 100 --election-timeout 1000
        --listen-peer-urls http://localhost:2380 --listen-client-urls http://localhost:2379 --quota-backend-bytes 0
        --initial-advertise-peer-urls http://localhost:2380 --initial-cluster default=http://localhost:2380 --max-txn-ops 128
        --initial-cluster-token etcd-cluster --advertise-client-urls http://localhost:2379 --client-cert-auth=false --metrics basic
        --experimental-corrupt-check-time 0s --log-level info --log-outputs default --strict-reconfig-check=true --proxy off"""

    config = configured(*spelled_out.split())

    assert (config.quota_backend_bytes, config.corrupt_check_time_s) == (2 * 1024**3, 0)


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("--heartbeat-interval 100", {"heartbeat_interval_ms": 100, "election_timeout_ms": 600}),
        ("--heartbeat-interval 10000", {"heartbeat_interval_ms": 10_000, "election_timeout_ms": 50_000}),
        ("--heartbeat-interval 20", {"heartbeat_interval_ms": 20, "election_timeout_ms": 300}),
        ("--election-timeout 120", {"heartbeat_interval_ms": 20, "election_timeout_ms": 120}),
        ("--election-timeout 1000", {"heartbeat_interval_ms": 50, "election_timeout_ms": 1000}),
        ("--quota-backend-bytes 9200000000000000000", {"quota_backend_bytes": 2**40}),
        ("--quota-backend-bytes -1", {"quota_backend_bytes": 2**40}),
        ("--quota-backend-bytes 0x200000000", {"quota_backend_bytes": 2**33}),
        ("--quota-backend-bytes 8GB", {"quota_backend_bytes": 2**33}),
        ("--auto-compaction-retention 7d", {"auto_compaction_s": 7 * 86_400.0}),
        ("--election-timeout 1s", {"election_timeout_ms": 1000}),
        ("--auth-token-ttl 5m", {"auth_token_ttl_s": 300.0}),
        ("--auto-compaction-retention=1", {"auto_compaction_s": 3600.0, "auto_compaction_revisions": 0}),
        ("--auto-compaction-retention 10m", {"auto_compaction_s": 600.0}),
        ("--auto-compaction-retention 0", {"auto_compaction_s": 0.0}),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 1000",
            {"auto_compaction_s": 0.0, "auto_compaction_revisions": 1000},
        ),
        ("--log-level fatal", {"log_level": "fatal"}),
        ("--log-level WARN", {"log_level": "warn"}),
        ("--debug", {"log_level": "debug"}),
        ("--log-format json", {"log_format": "json"}),
        ("--enable-drills=true", {"enable_drills": True}),
        ("--initial-cluster default=http://localhost:2380", {"peer_urls": ("http://localhost:2380",)}),
        ("--name n1 --initial-cluster default=http://localhost:2380", {"peer_urls": ("http://127.0.0.1:2380",)}),
        ("--experimental-watch-progress-notify-interval=5s", {"watch_progress_notify_interval_s": 5.0}),
    ],
)
def test_flag_values_that_etcd_accepts_are_accepted(
    configured: Callable[..., ServerConfig], flags: str, expected: dict[str, object]
) -> None:
    config = configured(*flags.split())

    assert {name: getattr(config, name) for name in expected} == expected


@pytest.mark.parametrize(
    "flags",
    [
        "--snapshot-count 5 --snapshot-count 0",
        "--watch-progress-notify-interval 0",
        "--experimental-watch-progress-notify-interval 0s",
        "--self-signed-cert-validity 0",
        "--auto-compaction-mode= --auto-compaction-retention=",
        "--log-level= --log-format=",
        "--config-file zeros.yml",
    ],
)
def test_zeros_and_empty_values_with_which_etcd_starts_select_the_default(configured, flags):
    Path("zeros.yml").write_text("snapshot-count: 0\nwatch-progress-notify-interval: 0\n")

    assert configured(*flags.split()) == configured()


def test_joining_a_cluster_without_other_members_is_refused(servers: Servers) -> None:
    line = servers.run("--initial-cluster-state", "existing").refusal(code=2)

    assert "--initial-cluster" in line
    assert "names no other member" in line


@pytest.mark.parametrize("prefix", ["RAFTKV_", "ETCD_"])
def test_every_flag_of_serve_can_be_set_by_an_environment_variable(servers: Servers, prefix: str) -> None:
    client, peer = servers.ports(2)
    values = {
        "NAME": "n7",
        "LISTEN_CLIENT_URLS": f"http://127.0.0.1:{client}",
        "ADVERTISE_CLIENT_URLS": "http://example.test:1",
        "LISTEN_PEER_URLS": f"http://127.0.0.1:{peer}",
        "INITIAL_ADVERTISE_PEER_URLS": "http://example.test:2",
        "INITIAL_CLUSTER": "n7=http://example.test:2",
        "INITIAL_CLUSTER_TOKEN": "tok",
        "INITIAL_CLUSTER_STATE": "new",
        "HEARTBEAT_INTERVAL": "20",
        "ELECTION_TIMEOUT": "200",
        "SNAPSHOT_COUNT": "500",
        "QUOTA_BACKEND_BYTES": "10000000",
        "MAX_REQUEST_BYTES": "2048",
        "MAX_TXN_OPS": "3",
        "LOG_LEVEL": "debug",
        "DATA_DIR": "elsewhere",
    }

    serving = servers.run(environment={prefix + name: value for name, value in values.items()}).ready()

    api = Api(f"127.0.0.1:{client}")
    assert api.put(b"k", b"x" * 4096).text == "etcdserver: request is too large"
    (member,) = api.call("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListRequest()).members
    assert (member.name, list(member.peerURLs)) == ("n7", ["http://example.test:2"])
    assert (servers.directory / "elsewhere" / "raftkv.json").exists()
    api.close()
    assert serving.stop() == 0


def test_a_flag_overrides_raftkvs_variable_which_overrides_etcds(servers: Servers) -> None:
    variables = {"RAFTKV_NAME": "ours", "ETCD_NAME": "etcds", "ETCD_MAX_TXN_OPS": "0", "RAFTKV_MAX_TXN_OPS": "0"}

    serving = servers.start("--max-txn-ops", "5", environment=variables).ready()

    assert " ours " in serving.wait_for("ready to serve")


@pytest.mark.parametrize("variable", ["RAFTKV_ELECTION_TIMEOUT", "ETCD_ELECTION_TIMEOUT"])
def test_an_invalid_environment_variable_is_refused_like_its_flag(servers: Servers, variable: str) -> None:
    line = servers.run(environment={variable: "soon"}).refusal(code=2)

    assert "--election-timeout" in line
    assert "soon" in line
    assert f"${variable}" in line


def test_an_environment_variable_can_hold_several_dial_addresses(servers: Servers) -> None:
    line = servers.run(environment={"RAFTKV_PEER_DIAL": "n2=127.0.0.1:1 n3=127.0.0.1:2"}).refusal(code=2)

    assert "--peer-dial: 'n2' is no member" in line


ENVIRONMENT_FILE = """\
ETCD_NAME=n1
ETCD_INITIAL_CLUSTER_STATE=new
ETCD_SNAPSHOT_COUNT=10000
ETCD_HEARTBEAT_INTERVAL=100
ETCD_ELECTION_TIMEOUT=1000
ETCD_MAX_SNAPSHOTS=5
ETCD_MAX_WALS=5
ETCD_STRICT_RECONFIG_CHECK=true
ETCD_ENABLE_V2=false
ETCD_PRE_VOTE=false
ETCD_LOGGER=zap
ETCD_LOG_OUTPUTS=stderr
ETCD_PEER_AUTO_TLS=false
ETCD_LISTEN_CLIENT_URL=http://127.0.0.1:1
"""


def test_a_node_starts_with_etcds_environment_file(servers: Servers) -> None:
    variables = dict(line.split("=", 1) for line in ENVIRONMENT_FILE.splitlines())

    serving = servers.start(environment=variables).ready()

    warnings = [line.partition(" n1 ")[2] for line in serving.lines if "no effect" in line]
    assert warnings == [
        "--logger has no effect here: --log-format sets the format of log lines",
        "--max-snapshots, --max-wals have no effect here: files are deleted as soon as they are no longer needed",
        "--pre-vote has no effect here: PreVote is always on",
        "$ETCD_LISTEN_CLIENT_URL is unknown, and has no effect; did you mean $ETCD_LISTEN_CLIENT_URLS?",
    ]
    assert serving.stop() == 0


@pytest.mark.parametrize("by", ["flag", "variable"])
def test_a_configuration_file_alone_configures_a_node(servers: Servers, by: str) -> None:
    client, peer = servers.ports(2)
    text = (
        f"name: n5\ndata-dir: elsewhere\nlisten-client-urls: http://127.0.0.1:{client}\nlog-outputs: [stderr, node.log]\n"
        f"listen-peer-urls: http://127.0.0.1:{peer}\nmax-request-bytes: 2048\nauto-compaction-retention: 0"
    )
    (servers.directory / "etcd.yml").write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))

    flags, variables = (("--config-file", "etcd.yml"), {}) if by == "flag" else ((), {"ETCD_CONFIG_FILE": "etcd.yml"})
    serving = servers.run(*flags, environment=variables).ready()

    api = Api(f"127.0.0.1:{client}")
    assert api.put(b"k", b"x" * 4096).text == "etcdserver: request is too large"
    api.close()
    assert (servers.directory / "elsewhere" / "raftkv.json").exists()
    assert serving.stop() == 0
    assert (servers.directory / "node.log").read_text().splitlines() == serving.lines


@pytest.mark.parametrize(
    "lines",
    [
        "name: n5\n\nauth-token: foo\n",
        "listen-client-urls: https://127.0.0.1:1\nclient-transport-security:\n  cert-file: none\n  key-file: none\n",
    ],
)
def test_a_configuration_error_found_at_the_start_names_the_line_of_the_file(servers: Servers, lines: str) -> None:
    (servers.directory / "etcd.yml").write_text(lines)

    told = servers.run("--config-file", "etcd.yml").refusal(code=2)

    assert re.search(r"^--(auth-token|cert-file): .* \(etcd.yml, line 3\)$", told), told


def test_an_invalid_value_in_a_configuration_file_is_named_with_its_line(servers: Servers) -> None:
    (servers.directory / "etcd.yml").write_text("name: n5\nmax-txn-ops: 0\n")

    line = servers.run("--config-file=etcd.yml").refusal(code=2)

    assert line == "--max-txn-ops: 0 is out of range; allowed are 1 to 100000 operations (etcd.yml, line 2)"
    assert [path.name for path in servers.directory.iterdir()] == ["etcd.yml"]


def test_a_node_does_not_start_with_assertions_disabled(servers: Servers) -> None:
    line = servers.run(environment={"PYTHONOPTIMIZE": "1"}).refusal(code=2)

    assert "python -O" in line
    assert not list(servers.directory.iterdir())


def test_a_node_that_joins_a_cluster_can_have_dial_addresses(configured: Callable[..., ServerConfig]) -> None:
    """The node receives the list of members only after its flags were checked."""
    config = configured("--name", "n4", "--join", "http://127.0.0.1:1", "--peer-dial", "n1=127.0.0.1:2")

    assert config.peer_dial == {"n1": "127.0.0.1:2"}
