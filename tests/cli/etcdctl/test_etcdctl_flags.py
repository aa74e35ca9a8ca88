"""Every command and flag of etcdctl and etcdutl 3.7.1 exists, as listed in their source."""

from __future__ import annotations

import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import click
import pytest

from raftkv.cli.etcdctl import datascale
from raftkv.cli.etcdctl.datascale import LOADS, Load
from raftkv.cli.exits import Exit, Failure
from raftkv.cli.main import cli, run
from raftkv.errors import NO_SPACE, ResourceExhausted
from tests.cli.conftest import Command
from tests.server.process import ServerProcess, servers_in

pytestmark = pytest.mark.long

GLOBAL = (
    "--endpoints=127.0.0.1:2379 --debug --write-out=json -w=json -wjson --hex --dial-timeout=2s --command-timeout=5s "
    "--keepalive-time=2s --keepalive-timeout=6s --max-request-bytes=0 --max-recv-bytes=2147483647 "
    "--insecure-transport=true --insecure-discovery=true --insecure-skip-tls-verify --cert=c.pem --key=k.pem "
    "--cacert=ca.pem --auth-jwt-token=t --user=u:p --password=p --discovery-srv=example.com -d=example.com "
    "--discovery-srv-name=x"
)
COMMANDS = {
    "get": (
        "--consistency=l --order=ASCEND --sort-by=CREATE --limit=1 --prefix --from-key --rev=1 --keys-only --count-only "
        "--print-value-only --min-create-rev=1 --max-create-rev=1 --min-mod-rev=1 --max-mod-rev=1 --stream"
    ),
    "put": "--lease=0 --prev-kv --ignore-value --ignore-lease",
    "del": "--prefix --prev-kv --from-key --range",
    "txn": "--interactive -i",
    "compaction": "--physical",
    "alarm disarm": "",
    "alarm list": "",
    "defrag": "--cluster",
    "endpoint health": "--cluster",
    "endpoint status": "--cluster",
    "endpoint hashkv": "--cluster --rev=1",
    "move-leader": "",
    "watch": "--interactive -i --prefix --rev=1 --prev-kv --progress-notify",
    "version": "",
    "lease grant": "",
    "lease revoke": "",
    "lease timetolive": "--keys",
    "lease list": "",
    "lease keep-alive": "--once",
    "member add": "--peer-urls=http://10.0.0.1:2380 --learner",
    "member remove": "",
    "member update": "--peer-urls=http://10.0.0.1:2380",
    "member list": "--consistency=l",
    "member promote": "",
    "snapshot save": "",
    "snapshot status": "",
    "snapshot restore": (
        "--data-dir=d --wal-dir=w --initial-cluster=n=http://10.0.0.1:2380 --initial-cluster-token=t "
        "--initial-advertise-peer-urls=http://10.0.0.1:2380 --name=n --skip-hash-check --initial-memory-map-size=0 "
        "--bump-revision=1 --mark-compacted"
    ),
    "make-mirror": (
        "--prefix=p --rev=1 --max-txn-ops=1 --dest-prefix=p --no-dest-prefix --dest-cert=c --dest-key=k --dest-cacert=ca "
        "--dest-insecure-transport=true --dest-user=u --dest-password=p"
    ),
    "lock": "--ttl=10",
    "elect": "--listen -l",
    "auth status": "",
    "auth enable": "",
    "auth disable": "",
    "user add": "--interactive=false --new-user-password=p --no-password",
    "user delete": "",
    "user get": "--detail",
    "user list": "",
    "user passwd": "--interactive=false",
    "user grant-role": "",
    "user revoke-role": "",
    "role add": "",
    "role delete": "",
    "role get": "",
    "role list": "",
    "role grant-permission": "--prefix --from-key",
    "role revoke-permission": "--prefix --from-key",
    "check perf": "--load=s --prefix=p --auto-compact --auto-defrag",
    "check datascale": "--load=s --prefix=p --auto-compact --auto-defrag",
    "completion": "",
    "downgrade validate": "",
    "downgrade enable": "",
    "downgrade cancel": "",
}


def command_at(path: str) -> click.Command:
    command: click.Command = cli
    for word in path.split():
        assert isinstance(command, click.Group)
        _, found, _ = command.resolve_command(click.Context(command), [word])
        assert found is not None
        command = found
    return command


def refusal_of(path: str, flag: str) -> str:
    """The error of a command for a flag; empty if it accepts it."""
    arguments = ["bash"] if path == "completion" else []
    try:
        command_at(path).make_context(path, [flag, *arguments])
    except click.ClickException as error:
        return f"{path} {flag}: {error.format_message()}"
    return ""


def test_every_flag_of_every_command_of_etcdctl_is_accepted() -> None:
    flags = [(path, flag) for path, own in COMMANDS.items() for flag in f"{own} {GLOBAL}".split()]

    refusals = [refusal for path, flag in flags if (refusal := refusal_of(path, flag))]

    assert not refusals, "\n".join(refusals)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready()


def test_get_filters_by_revision_and_reads_streams(node: ServerProcess, raftkv: Command) -> None:
    for key in ("a", "b", "c", "a"):
        raftkv("--endpoints", node.endpoint, "put", key, "v")
    get = ("--endpoints", node.endpoint, "get", "a", "d", "--keys-only")

    assert raftkv(*get, "--min-mod-rev=4").out.split() == [b"a", b"c"]
    assert raftkv(*get, "--max-mod-rev=3").out.split() == [b"b"]
    assert raftkv(*get, "--min-create-rev=3", "--max-create-rev=3").out.split() == [b"b"]
    assert raftkv(*get, "--stream").out == raftkv(*get).out
    assert raftkv(*get, "--stream", "-w", "json").out == raftkv(*get, "-w", "json").out
    assert raftkv(*get, "--min-mod-rev=4", "--max-mod-rev=3").code == Exit.NOT_SUPPORTED


def test_check_datascale_prints_the_used_memory_and_deletes_its_keys(
    node: ServerProcess, raftkv: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(LOADS, "s", Load(keys=100, writers=10))

    done = raftkv("--endpoints", node.endpoint, "check", "datascale", "--prefix", "/check/")

    assert re.search(
        rb"\[100 key-value pairs, 1024 bytes per key-value, 10 concurrent clients\]\.\nPASS: .* MB\.", done.out
    )
    assert raftkv("--endpoints", node.endpoint, "get", "/check/", "--prefix").out == b""


def test_check_datascale_cleans_up_if_its_last_measurement_fails(node, raftkv, monkeypatch):
    monkeypatch.setitem(LOADS, "s", Load(keys=100, writers=10))
    monkeypatch.setattr(datascale, "memory_bytes", Mock(side_effect=[1.0, Failure("no metrics")]))

    done = raftkv("--endpoints", node.endpoint, "check", "datascale", "--prefix", "/check/", "--auto-compact")

    assert (done.code, done.err) == (1, b"Error: no metrics\n")
    assert b"Compacted with revision" in done.out
    assert raftkv("--endpoints", node.endpoint, "get", "/check/", "--prefix").out == b""


def test_downgrade_is_refused_and_cancelling_it_succeeds(node: ServerProcess, raftkv: Command) -> None:
    refused = raftkv("--endpoints", node.endpoint, "downgrade", "validate", "3.6")
    cancelled = raftkv("--endpoints", node.endpoint, "downgrade", "cancel")

    assert (refused.code, refused.err) == (1, b"Error: etcdserver: invalid downgrade target version\n")
    assert cancelled.out == b"Downgrade cancel success, cluster version 3.7\n"


class Full:
    """A cluster whose database is full after 100 keys."""

    def __init__(self) -> None:
        self.keys: set[bytes] = set()

    async def __aenter__(self) -> Full:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    async def count(self, **_: object) -> int:
        return len(self.keys)

    async def put(self, key: bytes, _: bytes) -> None:
        if len(self.keys) == 100:
            raise ResourceExhausted(NO_SPACE)
        self.keys.add(key)

    async def delete(self, **_: object) -> Any:
        self.keys.clear()
        return SimpleNamespace(revision=1)


def test_check_datascale_deletes_its_keys_after_an_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Full()
    monkeypatch.setattr(datascale, "async_client_of", lambda _: cluster)
    monkeypatch.setattr(datascale, "memory_bytes", lambda _: 1.0)

    assert run(["check", "datascale"]) == 1

    assert not cluster.keys
    assert f"Error: too many errors: {NO_SPACE} (50 times)\n" in capsys.readouterr().err
