"""`discover=True` and `--discover` on real members.

With these options, a client *learns* further endpoints from the cluster's member list. docs/glossary.md explains
*namespace*.
"""

from __future__ import annotations

import asyncio
import io
import pickle
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, contextmanager, suppress

import grpc
import pytest

import raftkv
from raftkv.backup.archive import Archive
from raftkv.cli.clients import async_client_of, client_of
from raftkv.cli.options import Settings
from raftkv.client.transport import cluster_check, member_follower
from raftkv.net import same_cluster
from raftkv.version import CLUSTER_VERSION
from tests.certificate_files import Authority
from tests.cli.serve.test_join import start
from tests.client.in_namespace import NAMESPACE, USER, add_namespace_user
from tests.client.test_own_cluster import restored_from
from tests.needs import needs
from tests.server.etcd_process import etcd_in
from tests.server.process import WAIT_S, log, servers_in
from tests.state.auth.signing_in import PASSWORD
from tests.support import wait_for
from tests.versions.clusters import wait_for_cluster_version

SECRET = PASSWORD.format(name=USER)
LOGIN = {"user": USER, "password": SECRET, "namespace": NAMESPACE}
FLAGS = ("--discover", "--user", f"{USER}:{SECRET}", "--namespace", NAMESPACE)


class Address(socketserver.ThreadingTCPServer):
    """An address that can get a new owner. It records the bytes that the present one has received and answered."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), None)
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self._sockets, self._changing = [], threading.Lock()
        self.lead_to("")
        threading.Thread(target=self.serve_forever, args=(0.02,)).start()

    def lead_to(self, owner: str) -> None:
        with self._changing:
            self.dials, self.received, self.answered, self._owner = 0, bytearray(), bytearray(), owner
            while self._sockets:
                with suppress(OSError):
                    self._sockets.pop().shutdown(socket.SHUT_RDWR)

    def finish_request(self, near, _address) -> None:
        with suppress(OSError), ExitStack() as stack:
            with self._changing:
                if not self._owner:
                    return
                far = stack.enter_context(socket.create_connection(self._owner.split(":")))
                self._sockets += [near, far]
                self.dials, received, answered = self.dials + 1, self.received, self.answered
            back = threading.Thread(target=forward_and_copy, args=(far, near, answered))
            back.start()
            forward_and_copy(near, far, received)
            back.join()

    def close(self) -> None:
        self.shutdown()
        self.lead_to("")
        self.server_close()


def forward_and_copy(source, target, copy) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            try:
                target.sendall(data)
            finally:
                copy += data  # Afterwards, so that a test which has seen these bytes cannot cut them off.
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


@contextmanager
def command(*arguments: str):
    """Run a command, and yield the lines of its output so far."""
    lines = []
    words = [sys.executable, "-m", "raftkv", *arguments]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        reader = threading.Thread(target=lambda: lines.extend(line.strip() for line in process.stdout))
        reader.start()
        try:
            yield lines
        finally:
            process.kill()
            reader.join()
            log.info("%s:\n%s", arguments, "\n".join(lines))


@pytest.fixture
def servers(tmp_path, monkeypatch):
    monkeypatch.setattr(member_follower, "REFRESH_S", 0.2)
    monkeypatch.setattr(cluster_check, "STRANGERS_AFTER_S", 0.1)
    monkeypatch.setattr(cluster_check, "GONE_S", WAIT_S)  # The time limit of its questions.
    with servers_in(tmp_path) as found:
        yield found


@pytest.fixture(params=["raftkv", pytest.param("etcd", marks=needs("etcd"))])
def moving(request, servers):
    """A store with users behind the address `given`, which advertises the address `learned`; and a foreign store.

    That passes for a restore, which a client would follow at `given`.
    """
    with ExitStack() as stack:
        given, learned = (stack.enter_context(closing(Address())) for _ in range(2))
        url = f"http://{learned.endpoint}"
        if request.param == "etcd":
            own = stack.enter_context(
                etcd_in(servers.directory / "own", advertise_client_urls=url, backend_batch_limit="1")
            )
            foreign = stack.enter_context(etcd_in(servers.directory / "foreign"))
        else:
            own = start(servers, "own", "--advertise-client-urls", url).ready().endpoint
            wait_for_cluster_version([own], CLUSTER_VERSION)
            foreign = restored_from(own, servers, "foreign")
        add_namespace_user(own)
        given.lead_to(own)
        learned.lead_to(own)
        yield given, learned, own, foreign


@pytest.mark.long
def test_a_foreign_cluster_at_a_learned_address_gets_neither_a_password_nor_a_write(moving, monkeypatch) -> None:
    given, learned, own, foreign = moving
    monkeypatch.setattr(same_cluster, "GONE_S", 0.3)
    with raftkv.connect(given.endpoint, discover=True, timeout=WAIT_S, **LOGIN) as kv:
        kv.put("payload", "1")
        wait_for(lambda: kv.endpoints == (given.endpoint, learned.endpoint), "the client has learned nothing")
        token = kv._sender.access.login.token.encode()

        learned.lead_to(foreign)
        given.lead_to("")
        errors = []
        while learned.dials < 10 or "another cluster" not in errors[-1]:
            with pytest.raises(raftkv.DeadlineExceeded) as raised:
                kv.put("payload", "2", timeout=1)
            errors.append(str(raised.value))
            assert len(errors) < WAIT_S, errors
        with pytest.raises(raftkv.Unavailable, match="another cluster"):
            kv.maintenance.snapshot(io.BytesIO())

        assert not [text for text in (SECRET.encode(), token, b"payload") if text in learned.received]
        with raftkv.connect(foreign, timeout=WAIT_S) as other:
            assert not other.count(prefix="")
        learned.lead_to(own)
        wait_for(lambda: is_served(kv), "the own cluster is not used at the learned address")
        for _ in range(20):  # The direct line opens, too.
            kv.put("payload", "3")
        assert token in learned.received
        assert b"payload" in learned.received


def is_served(kv) -> bool:
    with suppress(raftkv.Unavailable, raftkv.DeadlineExceeded):
        return kv.exists("payload", timeout=1)
    return False


@pytest.mark.long
def test_a_command_sends_no_password_to_a_foreign_cluster_at_a_learned_address(moving) -> None:
    given, learned, own, foreign = moving
    with raftkv.connect(own, timeout=WAIT_S, **LOGIN) as kv:
        revision = str(kv.put("payload", "first").revision)
        with command("--endpoints", given.endpoint, *FLAGS, "watch", "payload", "--rev", revision) as lines:
            wait_for(lambda: "first" in lines and learned.endpoint.encode() in given.answered)

            learned.lead_to(foreign)
            given.lead_to("")
            wait_for(lambda: learned.dials >= 10, "the command does not try the learned address")

            assert not [text for text in (SECRET.encode(), b"token", b"payload") if text in learned.received]
            learned.lead_to(own)
            kv.put("payload", "second")
            wait_for(lambda: "second" in lines, "the watch has not continued")


@pytest.mark.long
def test_a_client_that_discovers_still_follows_a_restore_at_a_given_address(moving) -> None:
    given, learned, _, restored = moving
    with raftkv.connect(restored, timeout=WAIT_S, namespace=NAMESPACE) as other:
        other.put("payload", "restored")
    with raftkv.connect(given.endpoint, discover=True, timeout=WAIT_S, **LOGIN) as kv:
        kv.put("payload", "lost")
        wait_for(lambda: learned.endpoint in kv.endpoints)

        learned.lead_to("")
        given.lead_to(restored)

        assert kv.require("payload").text == "restored"
        wait_for(lambda: learned.endpoint not in kv.endpoints, "the members of the lost cluster are still used")


@pytest.mark.long
async def test_a_program_and_the_backup_outlive_the_replacement_of_all_three_members(
    servers, tmp_path, request
) -> None:
    ca = Authority(tmp_path / "ca")
    cert, key = map(str, ca.issue("node", hosts=["127.0.0.1"]))
    trust = {"ca_cert": str(ca.file), "timeout": WAIT_S}

    def join(name, *others):
        url = f"https://127.0.0.1:{servers.ports(1)[0]}"
        flags = ("--join", ",".join(others)) if others else ()
        flags += ("--listen-client-urls", url, "--cert-file", cert, "--key-file", key)
        nodes[url] = start(servers, name, *flags, environment={"RAFTKV_CACERT": str(ca.file)}).ready()
        with raftkv.connect(url, **trust) as kv:
            wait_for(lambda: any(one.name == name and not one.is_learner for one in kv.members()))

    def remove(url):
        node = nodes.pop(url)
        with raftkv.connect(list(nodes), **trust) as kv:

            def is_removed() -> bool:
                listed = [one for one in kv.members() if url in one.client_urls]
                with suppress(raftkv.RequestError):  # The cluster refuses while a member is new.
                    for one in listed:
                        kv.remove_member(one.id)
                return not listed

            wait_for(is_removed, timeout_s=WAIT_S)
        node.kill()

    def replace_all(*clients):
        for number, url in enumerate(first, 4):
            join(f"n{number}", *nodes)
            if number != 5:  # The backup reads the list only every five seconds.
                wait_for(lambda: any(list(nodes)[2] in line for line in backup_log if "endpoints are now" in line))
            wait_for(lambda: all({*nodes} <= {*kv.endpoints} for kv in clients), "a client has not found a member")
            remove(url)

    nodes = {}
    for number in (1, 2, 3):
        join(f"n{number}", *nodes)
    first = list(nodes)
    archive = str(tmp_path / "archive")
    backup = ("--endpoints", first[0], "--cacert", str(ca.file), "--discover", "backup", "run", archive)
    idle = raftkv.connect(first[0], discover=True, **trust)
    request.addfinalizer(idle.close)
    with (
        command(*backup, "--work-dir", str(tmp_path / "work"), "--interval", "100ms") as backup_log,
        raftkv.connect(first[0], discover=True, namespace=NAMESPACE, **trust) as kv,
        kv.lock("lock", ttl=30) as lock,
        kv.lock("readers", ttl=30, shared=True),
        kv.lock("readers", ttl=30, shared=True),
        kv.lease(30) as lease,
    ):
        async with raftkv.aio.connect(first[0], discover=True, **trust) as akv, akv.watch("shop/news") as watch:
            idle.get("news")
            wait_for(lambda: any("stored snapshot" in line for line in backup_log), timeout_s=WAIT_S)

            await asyncio.to_thread(replace_all, kv, akv, idle)

            done = kv.txn().when(lock.fence).then(kv.op.put("news", "moved", lease=lease)).commit()
            assert done.succeeded
            assert lock.is_held
            assert idle.exists("shop/news")
            assert (await watch.next(timeout=WAIT_S)).revision == done.revision
            wait_for(lambda: kv.endpoints[0] == first[0] and {*kv.endpoints[1:]} == {*nodes})
            with closing(Archive.at(archive)) as stored:
                wait_for(lambda: stored.spans()[-1].stamp.revision >= done.revision, "the backup has stayed behind")

    start(servers, "foreign", "--listen-client-urls", first[0], "--cert-file", cert, "--key-file", key).ready()
    for node in nodes.values():
        node.kill()
    with pytest.raises(raftkv.DeadlineExceeded):
        idle.put("news", "astray", timeout=same_cluster.GONE_S + 1)
    with raftkv.connect(first[0], **trust) as foreign:
        assert not foreign.exists("news")


@pytest.mark.long
@pytest.mark.parametrize("has_changed", [True, False])
def test_without_discovery_the_error_names_the_option_only_if_the_members_have_changed(servers, has_changed) -> None:
    first = start(servers, "n1").ready()
    with closing(Address()) as one, closing(Address()) as other:
        one.lead_to(first.endpoint)
        with raftkv.connect([one.endpoint, other.endpoint], timeout=WAIT_S) as kv:
            kv.put("payload", "1")
            wait_for(lambda: first.endpoint.encode() in one.answered, "the client has not read the members")
            kv.get("payload")
            if has_changed:
                start(servers, "n2", "--join", first.endpoint).ready()
                with raftkv.connect(first.endpoint, timeout=WAIT_S) as direct:
                    wait_for(lambda: sum(bool(m.client_urls) and not m.is_learner for m in direct.members()) == 2)
            other.lead_to(first.endpoint)
            one.lead_to("")
            wait_for(lambda: is_served(kv) and first.endpoint.encode() in other.answered and is_served(kv))

            other.lead_to("")

            wait_for(lambda: not is_served(kv))
            with pytest.raises(raftkv.Unreachable) as raised:
                kv.get("payload", timeout=2)
            assert ("discover=True" in str(raised.value)) is has_changed
            assert kv.endpoints == (one.endpoint, other.endpoint)


@pytest.mark.parametrize("connect", [raftkv.connect, raftkv.aio.connect])
def test_discover_must_be_true_or_false_and_refuses_channels(connect) -> None:
    with pytest.raises(raftkv.ConfigError, match="discover is 'yes'"):
        connect("127.0.0.1:1", discover="yes")
    with grpc.insecure_channel("127.0.0.1:1") as channel, pytest.raises(raftkv.ConfigError, match="discover cannot"):
        connect(channels=channel, discover=True)


async def test_endpoints_cannot_be_assigned() -> None:
    with raftkv.connect("127.0.0.1:1") as kv:
        async with raftkv.aio.connect("127.0.0.1:1") as akv:
            for client in (kv, akv):
                with pytest.raises(AttributeError):
                    client.endpoints = ("127.0.0.1:2",)


@pytest.mark.parametrize("discover", [True, False])
async def test_the_flag_reaches_the_clients_of_commands(discover) -> None:
    settings = Settings(endpoints=("127.0.0.1:1",), discover=discover)
    with client_of(settings) as kv:
        async with async_client_of(settings) as akv:
            assert kv._sender.access.discover is akv._sender.access.discover is discover


@pytest.mark.parametrize("discover", [True, False])
def test_a_pickled_client_keeps_the_option(discover) -> None:
    with raftkv.connect("127.0.0.1:1", discover=discover) as kv, pickle.loads(pickle.dumps(kv)) as copy:
        assert copy._sender.access.discover is discover
