"""`raftkv migrate` from a real etcd to a node, with all complications."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv as library
from raftkv.aio import connect
from raftkv.cli.migrate import run as migrate_run
from raftkv.cli.migrate.copying import Copy
from raftkv.cli.migrate.leases import Leases
from raftkv.cli.migrate.replay import Change, Replay
from raftkv.cli.migrate.run import Migration
from raftkv.cli.options import Settings
from raftkv.client import AsyncClient, KeyValue
from raftkv.errors import TOO_MANY_REQUESTS, Compacted, DeadlineExceeded, ResourceExhausted, Unavailable
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.access import CertificateFiles
from tests.cli.conftest import Command, Etcd, etcdctl, running_etcd
from tests.needs import needs
from tests.server.process import ServerProcess, servers_in
from tests.support import free_port, wait_for

WAIT_S = 60.0
REQUEST_BYTES = 100_000
"""The maximum size of a request at the destination."""


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[Etcd]:
    with running_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start(f"--max-request-bytes={REQUEST_BYTES}").ready()


class Migrating:
    """A running command."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.lines: list[str] = []
        self._follows = threading.Event()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            self.lines.append(line)
            if line.startswith("following;"):
                self._follows.set()
        self._follows.set()

    def until_it_follows(self) -> None:
        assert self._follows.wait(WAIT_S), self.lines
        assert self.process.poll() is None, self.lines

    def end(self) -> tuple[int, str]:
        """Send Ctrl-C, and return exit code and output."""
        self.process.send_signal(signal.SIGINT)
        self._reader.join(WAIT_S)
        assert self.process.stdout is not None
        return self.process.wait(WAIT_S), self.process.stdout.read()


@contextmanager
def migrating(source: Etcd, node: ServerProcess, *flags: str) -> Iterator[Migrating]:
    words = ["--endpoints", node.endpoint, "migrate", f"etcd://{source.endpoint}", *flags]
    command = [sys.executable, "-m", "raftkv", *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield Migrating(process)
        finally:
            process.kill()


def guarded_by(certificates: CertificateFiles) -> dict[str, Path]:
    certificate, key = certificates.client
    return {"ca_cert": certificates.ca, "cert": certificate, "key": key}


def items(kv: library.Client, prefix: str) -> list[tuple[bytes, bytes, int]]:
    return [(item.key, item.value, item.lease) for item in kv.range(prefix=prefix)]


def test_migrate_copies_all_keys_and_leases_of_an_etcd_in_use(source: Etcd, node: ServerProcess) -> None:
    with library.connect(source.endpoint) as here, library.connect(node.endpoint) as there, here.lease(600) as lease:
        here.put_many((f"all/{number:04}", "old") for number in range(2000))
        here.put("all/leased", "v", lease=lease)
        with migrating(source, node, "--prefix", "all/") as command:
            command.until_it_follows()
            here.txn().then(here.op.put("all/0000", "new"), here.op.delete("all/0001"), here.op.put("x", "y")).commit()
            here.delete("all/1500", end="all/1800")  # More keys than one transaction may put.
            here.put("all/last", "")
            code, out = command.end()

        assert (code, out.split(", hash ")[0]) == (0, "1701 keys are the same in both clusters"), command.lines
        assert items(there, "all/") == items(here, "all/")
        assert there.require("all/leased").lease == int(lease) != 0
        with there.watch(prefix="all/1", revision=there.require("all/leased").mod_revision, only="delete") as changes:
            assert len(next(changes)) == 300, "a transaction was torn"


def test_migrate_names_keys_that_cannot_be_copied(source: Etcd, node: ServerProcess, raftkv: Command) -> None:
    with library.connect(source.endpoint) as here, library.connect(node.endpoint) as there:
        here.put("some/large\x1b", "v" * 2 * REQUEST_BYTES)
        for name in ("a", "z"):
            here.put(f"some/{name}", name)

        done = raftkv(
            *("--endpoints", node.endpoint, "migrate", source.endpoint, "--prefix", "some/", "--once", "-w", "json")
        )

        assert done.code == 1
        result = json.loads(done.out)
        assert (result["keys"], result["leases"]) == (2, 0)
        assert result["left_out"] == [{"key": "c29tZS9sYXJnZRs=", "reason": "etcdserver: request is too large"}]
        assert b'not copied: "some/large\\x1b": etcdserver: request is too large\n' in done.err
        assert done.err.endswith(b"Error: 1 keys could not be copied\n")
        assert [item.key for item in there.range(prefix="some/")] == [b"some/a", b"some/z"]


def test_migrate_refuses_a_destination_with_keys_without_replace(
    source: Etcd, node: ServerProcess, raftkv: Command
) -> None:
    words = ("--endpoints", node.endpoint, "migrate", source.endpoint, "--prefix", "full/", "--once")
    with library.connect(source.endpoint) as here, library.connect(node.endpoint) as there:
        here.put_many({"full/a": "1", "full/c": "3"})
        there.put_many({"full/a": "1", "full/b": "2", "full/c": "other"})

        refused = raftkv(*words)

        assert refused.code == 1
        assert b"has 3 keys already; allowed: an empty cluster, or --replace" in refused.err
        assert raftkv(*words, "--replace").code == 0
        assert items(there, "full/") == items(here, "full/")
        before = there.get("full/a")
        here.put("full/c", "4")
        assert raftkv(*words, "--replace").code == 0
        assert there.get("full/a") == before, "what is the same is not written again"


def test_migrate_from_an_empty_source_replaces_nothing(source: Etcd, node: ServerProcess, raftkv: Command) -> None:
    """Otherwise swapping source and destination would delete all data."""
    with library.connect(node.endpoint) as there:
        there.put("only/here", "1")

        refused = raftkv(
            *("--endpoints", node.endpoint, "migrate", source.endpoint, "--prefix", "only/", "--once", "--replace")
        )

        assert refused.code == 1
        assert b"SOURCE has no keys: --replace would delete all 1 of" in refused.err
        assert there.get("only/here") is not None


def test_migrating_again_updates_the_leases_of_keys(source: Etcd, node: ServerProcess, raftkv: Command) -> None:
    words = ("--endpoints", node.endpoint, "migrate", source.endpoint, "--prefix", "freed/", "--once", "--replace")
    with (
        library.connect(source.endpoint) as here,
        library.connect(node.endpoint) as there,
        here.lease(600) as old,
        here.lease(600) as new,
    ):
        here.put_many({"freed/free": "v", "freed/moved": "v", "freed/stays": "v"}, lease=old)
        assert raftkv(*words).code == 0
        here.put("freed/free", "v")
        here.put("freed/moved", "v", lease=new)

        assert raftkv(*words).code == 0

        assert items(there, "freed/") == items(here, "freed/")


@needs("etcd")
def test_migrate_works_with_authentication(tmp_path: Path, node: ServerProcess, raftkv: Command) -> None:
    with running_etcd(tmp_path) as guarded:
        etcdctl("--endpoints", guarded.endpoint, "put", "secret/k", "v")
        for words in (
            ["role", "add", "readers"],
            ["role", "grant-permission", "readers", "read", "secret/", "--prefix"],
            ["user", "add", "bob:his"],
            ["user", "grant-role", "bob", "readers"],
            ["user", "add", "root:secret"],
            ["user", "grant-role", "root", "root"],
            ["auth", "enable"],
        ):
            assert etcdctl("--endpoints", guarded.endpoint, *words).code == 0
        words = ["--endpoints", node.endpoint, "migrate", guarded.endpoint, "--once"]

        wrong = raftkv(*words, "--from-user", "root:guess")
        nobody = raftkv(*words, "--from-user", "root")
        words += ["--from-user", "root", "--from-password", "secret", "--replace"]
        opening = raftkv(*words)
        assert (opening.code, raftkv("--endpoints", node.endpoint, "get", "secret/k").out) == (1, b"")
        right = raftkv(*words, "--allow-anonymous")

        assert b"SOURCE requires a login or a certificate, but anybody can read --endpoints" in opening.err
        assert (wrong.code, wrong.err) == (
            1,
            b"Error: etcdserver: authentication failed, invalid user ID or password\n",
        )
        assert (nobody.code, b"--from-user has no password; allowed: --from-user NAME:PASSWORD" in nobody.err) == (
            2,
            True,
        )
        assert (right.code, right.out[:6]) == (0, b"1 keys"), right
        assert b"users who have no password yet: bob, root; raftkv user passwd NAME gives one" in right.err
        detail = raftkv("--endpoints", node.endpoint, "user", "get", "bob", "--detail")
        assert (
            detail.out
            == etcdctl("--endpoints", guarded.endpoint, "--user=root:secret", "user", "get", "bob", "--detail").out
        )


@pytest.mark.long
def test_migrate_works_with_tls(node: ServerProcess, raftkv: Command) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False, tls=True, command=("etcd",)) as guarded:
        guarded.up()
        endpoint, certificates = guarded.endpoint("n1"), guarded.certificates
        assert certificates is not None
        with library.connect(endpoint, **guarded_by(certificates)) as here:
            here.put("tls/k", "v")
        certificate, key = map(str, certificates.client)
        words = ["--endpoints", node.endpoint, "migrate", endpoint, "--once", "--prefix", "tls/"]

        without = raftkv(*words, "--command-timeout", "2s")
        words += ["--from-cacert", str(certificates.ca), "--from-cert", certificate, "--from-key", key]
        opening, done = raftkv(*words), raftkv(*words, "--allow-anonymous")

        assert (opening.code, b"--allow-anonymous" in opening.err) == (1, True), opening
        assert (without.code, b"certificate" in without.err) == (1, True), without
        assert (done.code, done.out[:6]) == (0, b"1 keys"), done


def test_migrate_fails_if_users_cannot_be_copied(
    node: ServerProcess, source: Etcd, raftkv: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise Unavailable("the connection broke")

    monkeypatch.setattr(migrate_run, "copy_users", fail)

    done = raftkv("--endpoints", node.endpoint, "migrate", source.endpoint, "--once", "--replace")

    assert done.code == 1
    assert done.err.endswith(b"users and roles were not copied: the connection broke\n")


@needs("etcd")
def test_migrate_copies_from_an_etcd_with_a_certificate_of_its_own(
    tmp_path: Path, node: ServerProcess, raftkv: Command
) -> None:
    """Its key is on the curve P-521."""
    client, peer = free_port(), free_port()
    url, peer_url = f"https://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"
    words = ["etcd", f"--data-dir={tmp_path}/pantry", "--auto-tls", f"--listen-client-urls={url}"]
    words += [f"--advertise-client-urls={url}", f"--listen-peer-urls={peer_url}"]
    words += [f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster=default={peer_url}"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as etcd:
        try:
            certificate = tmp_path / "pantry/fixtures/client/cert.pem"
            wait_for(lambda: certificate.exists() and b"-----END" in certificate.read_bytes())
            there = (
                "--endpoints",
                url,
                "--cacert",
                str(certificate),
                "--dial-timeout",
                "30s",
                "--command-timeout",
                "30s",
            )
            assert raftkv(*there, "put", "soup", "hot").out == b"OK\n"
            moving = ["migrate", url, f"--from-cacert={certificate}", "--once", "--replace"]
            assert raftkv("--endpoints", node.endpoint, *moving).code == 0
            assert raftkv("--endpoints", node.endpoint, "get", "soup").out == b"soup\nhot\n"
        finally:
            etcd.kill()


def test_migrate_refuses_an_invalid_source(source: Etcd, dead_endpoint: str, raftkv: Command) -> None:
    there = ["--endpoints", source.endpoint]
    for arguments, expected in (
        (["migrate"], "migrate takes one argument, the etcd to copy: etcd://HOST:PORT"),
        (["migrate", "etcd://nowhere"], "SOURCE: endpoint 'nowhere' lacks a port"),
        (["migrate", dead_endpoint, "--command-timeout", "1s"], f"cannot connect to {dead_endpoint}"),
        (["migrate", f"etcd://{source.endpoint}"], "SOURCE and --endpoints are the same cluster"),
    ):
        done = raftkv(*there, *arguments)
        assert done.code != 0
        assert expected in done.err.decode()
        assert done.err.count(b"\n") == 1


class Forgetful:
    """A source that compacts its history during the first read."""

    def __init__(self, kv: AsyncClient) -> None:
        self._kv = kv
        self._is_read = False

    def range(self, **options: Any) -> Any:
        found = self._kv.range(**options)
        if self._is_read:
            return found
        self._is_read = True

        async def beginning() -> AsyncIterator[KeyValue]:
            for _ in range(300):
                yield await anext(found)
            raise Compacted("gone")

        return beginning()


async def test_migrate_continues_after_a_compaction_of_the_source(source: Etcd, node: ServerProcess) -> None:
    told: list[str] = []
    async with connect(source.endpoint) as here, connect(node.endpoint) as there:
        await here.put_many((f"cut/{number:03}", "v") for number in range(500))

        await Copy(Forgetful(here), there, b"cut/", Leases(here, there), tell=told.append).copy()  # type: ignore[arg-type]

        versions = [item.version async for item in there.range(prefix="cut/")]
    assert versions == [1] * 500
    assert told == ["the revision that was read has been compacted: reading the keys again"]


def test_migrate_names_new_users_even_if_an_error_follows(monkeypatch: pytest.MonkeyPatch) -> None:
    class Users:
        def __init__(self, settings: Settings) -> None:
            self._is_source = settings.user == "source"

        def __enter__(self) -> Users:
            return self

        def __exit__(self, *_: object) -> None: ...

        def call(self, path: str, **fields: str) -> Any:
            if self._is_source:
                return SimpleNamespace(roles=[], users=["root", "zoe"])
            if fields.get("name") == "zoe":
                raise DeadlineExceeded("context deadline exceeded")
            return None

    monkeypatch.setattr(migrate_run, "caller_of", Users)
    migration = Migration(Settings(user="source"), Settings(), b"", replaces=True, is_once=True)
    told: list[str] = []
    monkeypatch.setattr(migration._progress, "tell", told.append)

    users, error = asyncio.run(migration._copy_users())

    assert (users, error) == (("root", "zoe"), "context deadline exceeded")
    assert told[0].startswith("users who have no password yet: root, zoe; ")


class Unreliable:
    """A destination that is short of memory once, or applies the first two transactions in the wrong order."""

    def __init__(self, kv: AsyncClient, fault: str) -> None:
        self._sender = self
        self._kv = kv
        self._fault = fault
        self._second_is_done = asyncio.Event()
        self._count = 0

    def has_compound_commands(self) -> bool:
        return self._fault != "memory, without batches"

    async def send(self, operation: Any, timeout: None) -> Any:
        self._count += 1
        is_first = self._count == 1
        if is_first and self._fault.startswith("memory"):
            raise ResourceExhausted(TOO_MANY_REQUESTS)
        if is_first:
            await self._second_is_done.wait()
        result = await self._kv._sender.send(operation, timeout)
        self._second_is_done.set()
        return result


@pytest.mark.parametrize("fault", ["memory", "memory, without batches", "overtaking"])
async def test_steps_keep_their_order_at_an_unreliable_destination(node: ServerProcess, fault: str) -> None:
    keys = [f"{fault}/{name}".encode() for name in "cba"]
    async with connect(node.endpoint) as there:
        destination: Any = Unreliable(there, fault)
        replay = Replay(destination, Leases(there, there), tell=lambda _: None)

        await replay.write([Change(key, b"v", is_creation=True)] for key in keys)

        found = sorted([(item.create_revision, item.key) async for item in there.range(prefix=f"{fault}/")])
    assert ([key for _, key in found], replay.left_out) == (keys, {})
