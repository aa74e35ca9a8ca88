"""Clients keep running while the store goes back, by a snapshot restore, a backup restore, a force or a copy.

To *go back* is to lose recent writes. A *force* is `--force-new-cluster`, and a *copy* is a start from copied files.
Each begins a new *timeline* (`raftkv.net.timelines`). Tokens are the fencing tokens of locks. docs/glossary.md
explains *jump* and *mirror*. `hosts` runs real nodes on numbered hosts. `backing_up` runs a backup on a thread, and
yields its `board`, the state that its threads share.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftkv
from raftkv.backup.archive import Archive
from raftkv.client.coordination.leasing_sync import Lease
from raftkv.errors import Compacted, DeadlineExceeded, LeaseLost
from raftkv.pb import paths
from raftkv.version import CLUSTER_VERSION
from tests.backup.world import backing_up, caller_at, wait_restored
from tests.backup.world import raftkv as command
from tests.server.gateway.http import Http
from tests.server.process import READY_LOG_LINE, WAIT_S, servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long

WAYS = ("snapshot", "backup", "force")
PLANNED = ("--keep-revision", "--keep-leases")
LOST_COUNT = 30
CLOCK_OF_1970 = "import time; time.time_ns = time.monotonic_ns"


class Store:
    """A cluster of one. While its second client port is closed, the clients of that port stay away."""

    def __init__(self, servers, stack):
        self.servers, self.stack, self.directory = servers, stack, servers.directory
        self.first, self.second, self.peer = (f"http://127.0.0.1:{port}" for port in servers.ports(3))
        self.node = self.environment = None
        self.start()
        with caller_at([self.first]) as caller:
            wait_for(lambda: caller.call(paths.STATUS).clusterVersion == CLUSTER_VERSION)

    def start(self, *flags, has_second=True):
        if self.node is not None:
            self.node.kill()
        urls = f"{self.second},{self.first}" if has_second else self.first
        self.node = self.servers.run(
            *(
                "--name",
                "n1",
                "--data-dir",
                "n1",
                "--listen-peer-urls",
                self.peer,
                "--listen-client-urls",
                urls,
                *flags,
            ),
            environment=self.environment,
        )
        self.node.wait_for(READY_LOG_LINE)

    def client(self, endpoint=""):
        return self.stack.enter_context(raftkv.connect(endpoint or self.first, timeout=WAIT_S))

    def write(self, count):
        with raftkv.connect(self.first, timeout=WAIT_S) as kv:
            return [kv.put("other", str(number)) for number in range(count)][-1].revision

    def run(self, *words, program=("-m", "raftkv")):
        """Start a command. Its output goes to the returned file."""
        path = self.directory / f"{words[0]}.out"
        patience = (f"--dial-timeout={WAIT_S}s", f"--command-timeout={WAIT_S}s")
        with path.open("w") as out:
            line = [sys.executable, *program, "--endpoints", self.first, *patience, *words]
            process = self.stack.enter_context(subprocess.Popen(line, stdout=out, stderr=out))
        self.stack.callback(process.kill)
        return process, path

    def save(self, way):
        saved = self.directory / "saved"
        if saved.is_dir():
            shutil.rmtree(saved)
        if way == "snapshot":
            self.client().maintenance.snapshot(saved)
        elif way == "backup":
            revision = self.write(1)
            with backing_up(Archive.at(str(saved)), [self.first], self.directory / "work") as board:
                wait_restored(board, revision)
        else:  # A survivor that lacks the later writes.
            self.node.process.send_signal(signal.SIGSTOP)
            subprocess.run(["cp", "-a", self.node.data_dir, saved], check=True)
            self.node.process.send_signal(signal.SIGCONT)

    def go_back(self, way, *flags, has_second=True):
        """Returns what the operator is told."""
        saved, data_dir = self.directory / "saved", self.node.data_dir
        self.node.kill()
        shutil.rmtree(data_dir)
        if way in ("force", "copy"):
            subprocess.run(["cp", "-a", saved, data_dir], check=True)
            self.start(*["--force-new-cluster"] * (way == "force"), *flags, has_second=has_second)
            return "\n".join(self.node.lines)
        member = ("--name", "n1", "--data-dir", data_dir, "--initial-advertise-peer-urls", self.peer)
        done = command(way, "restore", saved, *member, *flags)
        assert done.code == 0, done
        self.start(has_second=has_second)
        return done.err


@pytest.fixture
def store(tmp_path):
    with servers_in(tmp_path) as servers, ExitStack() as stack:
        yield Store(servers, stack)


def lasting_lease(kv, ttl=300):
    """It outlasts each outage of a test, and is renewed twice a second."""
    return Lease(kv._sender.runner, ttl, timeout=WAIT_S, renewals_per_ttl=2 * ttl)


class Application:
    """Uses the client's features on the keys below `name`."""

    def __init__(self, kv, name):
        self.kv, self.name = kv, name
        kv.put(f"{name}/key", "saved")
        self.lease = lasting_lease(kv)
        self.watch, self.follow = kv.watch(prefix=f"{name}/"), kv.follow(prefix=f"{name}/")
        self.mirror = kv.mirror(f"{name}/")
        self.lock = kv.lock(f"lock of {name}", lease=self.lease)
        self.follow.next(timeout=WAIT_S)

    def see(self, value):
        self.kv.put(f"{self.name}/key", value)
        self.receive(value)

    def receive(self, value):
        assert [event.text for event in self.watch.next(timeout=WAIT_S)] == [value]
        self.catch_up(value)

    def catch_up(self, value):
        assert [event.text for event in self.follow.next(timeout=WAIT_S)] == [value]
        wait_for(lambda: self.mirror["key"] == value)

    def expect_the_loss(self):
        with pytest.raises(Compacted, match="the store has gone back"):
            self.watch.next(timeout=WAIT_S)
        self.catch_up("saved")
        assert self.lease.lost.wait(WAIT_S)
        with pytest.raises(LeaseLost):
            self.lock.require()


@pytest.mark.parametrize("way", [*WAYS, "copy"])
def test_clients_find_out_that_the_store_has_gone_back(store, way, caplog):
    connected, late = Application(store.client(), "connected"), Application(store.client(store.second), "late")
    kv, runs = connected.kv, []
    released = kv.lock("released", lease=lasting_lease(kv, 8))
    released.acquire()
    queue = kv.queue("jobs", ttl=8)
    queue.put("finished")
    job = queue.get(timeout=WAIT_S)
    active = kv.lock("service", lease=lasting_lease(kv))
    active.acquire()
    standby, standby_out = store.run("lock", "--service", "--ttl", "8", "service", "--", "true")
    watching, watched = store.run("watch", "--rev", "1", "late/key")
    store.stack.callback(kv.every(1, runs.append, name="schedule", ttl=3).close)
    wait_for(lambda: "standby" in standby_out.read_text())
    store.save(way)

    store.write(LOST_COUNT)
    released.release()
    with job:
        pass
    for application in (connected, late):
        application.lock.acquire()
        application.see("lost")
    wait_for(lambda: "lost" in watched.read_text())
    last_revision = store.write(1)
    store.go_back(way, has_second=False)

    connected.expect_the_loss()
    assert (watching.wait(WAIT_S), "the store has gone back" in watched.read_text()) == (5, True)
    assert active.lost.wait(WAIT_S)
    run_count = len(runs)
    assert store.write(10 * LOST_COUNT) > last_revision
    store.start()
    late.expect_the_loss()
    other = store.client()
    other.lock("released").acquire(timeout=WAIT_S)
    assert other.queue("jobs").get(timeout=WAIT_S).text == "finished"
    other.delete(active.key)
    assert standby.wait(WAIT_S) == 0
    wait_for(lambda: len(runs) > run_count)
    assert sum("watches that depend" in line for line in caplog.messages) == 2


@pytest.mark.parametrize("way", WAYS)
def test_if_nothing_is_lost_watches_continue_and_holders_find_out(store, way, caplog):
    application = Application(store.client(), "a")
    application.lock.acquire()
    application.see("kept")
    store.save(way)

    store.go_back(way)

    store.client().put("a/key", "new")
    application.receive("new")
    assert application.lease.lost.wait(WAIT_S)
    assert "gone back" not in caplog.text


@pytest.mark.parametrize("way", ["restart", "copy", *WAYS])
def test_clients_of_a_planned_move_keep_their_leases_and_revisions(store, way, caplog):
    application = Application(store.client(), "a")
    application.lock.acquire()
    application.see("kept")
    store.save(way)

    revision = application.kv.status().revision

    store.start() if way == "restart" else store.go_back(way, *PLANNED)

    assert store.client().put("a/key", "new").revision <= revision + 2  # The holder might sign its key.
    application.receive("new")
    began = time.monotonic()
    wait_for(
        lambda: application.lease.remaining() > application.lease.ttl - (time.monotonic() - began) + 0.1
    )  # Renewed.
    application.lock.require()
    assert "gone back" not in caplog.text


def test_a_moved_node_needs_its_flags_only_once(store):
    store.save("copy")
    store.go_back("copy", *PLANNED)

    assert any("remove --keep-revision and --keep-leases" in line for line in store.node.lines)
    expect_the_same_timeline(store, store.start)


@pytest.mark.parametrize("flag", PLANNED)
def test_each_flag_of_a_move_leaves_the_other_protection_of_a_copy(store, flag):
    http = Http(store.first)
    lease = {"ID": http.post("/v3/lease/grant", {"TTL": 300}).json["ID"]}
    revision = store.write(1)
    store.save("copy")

    store.go_back("copy", flag)

    assert (store.write(1) == revision + 1) is (flag == "--keep-revision")
    assert ("TTL" in http.post("/v3/lease/keepalive", lease).json["result"]) is (flag == "--keep-leases")


def test_a_copy_serves_with_higher_revisions_on_a_host_without_a_clock(store):
    (store.directory / "sitecustomize.py").write_text(CLOCK_OF_1970)
    store.environment = {"PYTHONPATH": f"{store.directory}{os.pathsep}{Path(__file__).parents[2]}"}
    for _ in range(2):
        store.save("copy")
        lost_revision = store.write(LOST_COUNT)

        assert "which is wrong" in store.go_back("copy")

        assert store.write(1) > lost_revision


def shell(store, line):
    subprocess.run(line, shell=True, check=True, cwd=store.directory)


@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
def test_a_copy_over_the_existing_files_lowers_no_token_and_no_term(store, is_running):
    kv = store.client()
    if is_running:
        store.save("copy")
    else:
        store.node.stop()
        shell(store, "cp -a n1 saved")
        store.start()
        store.start()
    lost_revision, term = store.write(LOST_COUNT), kv.status().raft_term
    store.node.stop()

    shell(store, "cp -a saved/. n1")
    with (
        socket.create_server(("127.0.0.1", int(store.peer.rpartition(":")[2]))),
        pytest.raises(AssertionError, match="in use"),
    ):
        store.start()  # It fails after it has found the copy.
    store.start()

    assert sum("is a copy" in line for line in store.node.lines) == 1
    assert (kv.put("k", "new").revision > lost_revision, kv.status().raft_term > term) == (True, True)
    expect_the_same_timeline(store, store.start)


def expect_the_same_timeline(store, restart):
    kv = store.client()
    with lasting_lease(kv) as lease:
        revision = store.write(1)
        with kv.watch("k", revision=revision + 1) as watch:
            restart()

            assert store.client().put("k", "after the restart", lease=lease.id).revision == revision + 1
            assert [event.text for event in watch.next(timeout=WAIT_S)] == ["after the restart"]


def test_new_owners_and_a_new_database_file_end_nothing(store):
    def maintain():
        store.client().maintenance.defragment(store.first)
        store.node.kill()
        assert command("defrag", "--data-dir", store.node.data_dir).code == 0
        shell(store, "chown -R $(id -u) n1 && chmod -R u+rw n1 && mv n1 moved && mv moved n1")
        store.start()

    expect_the_same_timeline(store, maintain)


def test_a_member_among_several_voters_does_not_jump_on_a_copy(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.stop(2, 3)
    hosts.replace_disk(2, hosts.copy(2))

    hosts.up(2, *hosts.three)

    with raftkv.connect(hosts.client_urls[2], timeout=WAIT_S) as kv:
        assert kv.put("k", "v").revision == 2


def test_a_watch_finds_out_that_the_store_is_behind_it(store):
    """A disk that is rolled back keeps the fingerprint, so the store does not jump."""
    kv = store.client()
    store.save("copy")
    watching, watched = store.run("watch", "--rev", "1", "k")
    with kv.watch("k") as watch:
        store.write(LOST_COUNT)
        kv.put("k", "lost")
        watch.next(timeout=WAIT_S)
        wait_for(lambda: "lost" in watched.read_text())
        store.node.kill()
        shell(store, "rm -r n1/state n1/wal && cp -a saved/state saved/wal n1")

        store.start()

        with pytest.raises(Compacted, match="the store has gone back to revision 1,"):
            watch.next(timeout=WAIT_S)
    assert (watching.wait(WAIT_S), "the store has gone back" in watched.read_text()) == (5, True)


@pytest.mark.parametrize("flags", [(), ("--keep-revision",)], ids=["one lost revision", "no jump"])
@pytest.mark.parametrize("way", ["snapshot", "force"])
def test_a_watch_finds_a_loss_that_the_store_cannot_see(store, way, flags):
    kv = store.client()
    store.save(way)
    with kv.watch("k") as watch:
        kv.put("k", "lost")
        watch.next(timeout=WAIT_S)

        store.go_back(way, *flags)

        with pytest.raises(Compacted, match="the store has gone back"):
            watch.next(timeout=WAIT_S)


def test_a_watch_finds_out_that_its_node_has_started_empty(store):
    kv = store.client()
    with kv.watch("k") as watch:
        kv.put("k", "lost")
        watch.next(timeout=WAIT_S)
        store.node.kill()
        shutil.rmtree(store.node.data_dir)

        store.start()

        with pytest.raises(Compacted, match="its cluster was created again"):
            watch.next(timeout=WAIT_S)


@pytest.mark.parametrize("way", ["snapshot", "force"])
def test_a_lease_that_is_granted_after_the_loss_continues(store, way):
    kv = store.client()
    store.save(way)
    kv.put("key", "lost")
    store.go_back(way)

    with lasting_lease(kv) as lease:  # The client's first call to the new timeline.
        assert not lease.lost.wait(2)


READS = {
    "status": lambda kv: kv.status().revision,
    "short txn": lambda kv: kv.txn().then(kv.op.get("other")).commit().revision,
    "long txn": lambda kv: kv.txn().then(*[kv.op.get("other")] * 20).commit().revision,
}


@pytest.mark.parametrize("way", ["snapshot", "force"])
def test_a_new_watch_belongs_to_the_timeline_of_the_last_read(store, way):
    clients = {name: store.client() for name in ("no read", *READS)}
    store.write(1)
    store.save(way)
    for kv in clients.values():
        lost = kv.put("other", "lost").revision
    store.go_back(way)
    store.write(2)

    watches = [clients[name].watch("k", revision=read(clients[name]) + 1) for name, read in READS.items()]
    store.client().put("k", "new")

    assert [event.text for watch in watches for event in watch.next(timeout=WAIT_S)] == ["new"] * len(READS)
    with pytest.raises(Compacted, match="the store has gone back"):
        clients["no read"].watch("k", revision=lost + 1).next(timeout=WAIT_S)


@pytest.mark.parametrize("way", ["snapshot", "force"])
def test_the_command_stops_renewing_a_lease_unless_the_move_was_planned(store, way):
    kv = store.client()
    lease = lasting_lease(kv).__enter__()
    often = (
        "import raftkv.cli.etcdctl.lease as lease; lease.RENEWALS_PER_TTL = 3000; import raftkv.cli; raftkv.cli.main()"
    )
    renewing, output = store.run("lease", "keep-alive", f"{lease.id:x}", program=("-c", often))

    def wait_for_renewals():
        before = output.read_text().count("keepalived")
        wait_for(lambda: output.read_text().count("keepalived") > before + 1)  # One might have been in flight.

    wait_for_renewals()
    store.save(way)
    store.go_back(way, *PLANNED)
    wait_for_renewals()
    store.go_back(way)

    assert (renewing.wait(WAIT_S), "expired or revoked" in output.read_text()) == (0, True)


def test_clients_of_three_members_find_out_that_the_forced_survivor_was_behind(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    urls = [hosts.client_urls[number] for number in (1, 2, 3)]
    with raftkv.connect(urls, timeout=WAIT_S) as kv:
        application = Application(kv, "a")
        assert hosts.get(3, "a/key") == "saved"
        hosts.stop(3)
        application.lock.acquire()
        application.see("lost")
        hosts.crash(1, 2)

        hosts.up(3, *hosts.three, "--force-new-cluster")

        application.expect_the_loss()
        hosts.replace_disk(1)
        hosts.up(1, "--join", urls[2])
        with raftkv.connect(urls[0], timeout=WAIT_S) as other:
            other.lock("lock of a").acquire(timeout=WAIT_S)
            other.put("a/key", "new")
        application.catch_up("new")


def test_a_removed_member_that_starts_again_ends_no_watch_after_a_force_that_has_lost_nothing(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.stop(1, 2, 3)
    hosts.up(1, *hosts.three, "--force-new-cluster")
    with raftkv.connect([hosts.client_urls[1], hosts.client_urls[2]], timeout=WAIT_S) as kv, kv.watch("k") as watch:
        kv.put("k", "after the force")
        watch.next(timeout=WAIT_S)
        hosts.stop(1)

        hosts.up(2, *hosts.three, probe="livez")

        with pytest.raises(DeadlineExceeded):
            watch.next(timeout=3)
        hosts.crash(2)
        hosts.up(1, *hosts.three)
        kv.put("k", "new")
        assert [event.text for event in watch.next(timeout=WAIT_S)] == ["new"]


async def test_the_asyncio_client_finds_out_as_a_leader_and_as_an_observer(store):
    async with raftkv.aio.connect(store.first, timeout=WAIT_S) as kv:
        await asyncio.to_thread(store.save, "force")
        store.write(LOST_COUNT)
        leader = kv.election("e", ttl=300)
        await leader.campaign("old")
        observed = leader.observe()
        assert (await observed.next(timeout=WAIT_S)).text == "old"
        watch = kv.watch("k")
        await watch.__aenter__()

        await asyncio.to_thread(store.go_back, "force")

        with pytest.raises(Compacted, match="the store has gone back"):
            await watch.next(timeout=WAIT_S)
        assert await leader.lost.wait(WAIT_S)
        await kv.election("e").campaign("new", timeout=WAIT_S)
        assert (await observed.next(timeout=WAIT_S)).text == "new"


async def test_a_holder_finds_out_if_the_store_goes_back_before_it_watches_its_key(store, monkeypatch):
    monkeypatch.setattr("raftkv.client.coordination.ownership.WATCH_AFTER_S", 4.0)
    async with raftkv.aio.connect(store.first, timeout=WAIT_S) as kv:
        await asyncio.to_thread(store.save, "force")
        store.write(LOST_COUNT)
        leader = kv.election("e", ttl=300)
        await leader.campaign("old")

        await asyncio.to_thread(store.go_back, "force")
        await kv.get("k")  # From now on, the client takes revisions for those of the new timeline.

        assert await leader.lost.wait(WAIT_S)


@pytest.mark.parametrize("way", ["snapshot", "force", pytest.param("copy", marks=pytest.mark.rotated)])
def test_no_revision_repeats_and_a_member_that_joins_later_agrees(store, way):
    saved_revision = store.write(3)
    store.save(way)
    last_revision = store.write(LOST_COUNT)

    assert "warning" not in store.go_back(way)

    client, peer = (f"http://127.0.0.1:{port}" for port in store.servers.ports(2))
    kv = store.client(f"{store.first},{client}")
    with pytest.raises(Compacted):
        kv.get("other", revision=last_revision)
    application = Application(kv, "a")
    urls = ("--listen-client-urls", client, "--listen-peer-urls", peer)
    store.servers.run("--name", "n2", "--data-dir", "n2", "--join", store.first, *urls).wait_for(READY_LOG_LINE)
    revision = store.client(client).put("a/key", "new").revision
    assert revision > last_revision
    assert store.client(client).get("other", revision=saved_revision - 1).text == "1"
    assert store.client(client).get("a/key").mod_revision == kv.get("a/key").mod_revision == revision
    application.receive("new")
    store.start()  # The client moves to the other member, which has the same timeline.
    application.see("after a failover")
    application.lease.require()


@pytest.mark.parametrize("way", ["snapshot", "force"])
def test_etcds_flags_raise_the_revision_further_and_compact_the_history(store, way):
    saved_revision = store.write(3)
    store.save(way)

    store.go_back(way, "--bump-revision", str(10**15), "--mark-compacted")

    assert store.write(1) > 10**15
    with pytest.raises(Compacted):
        store.client().get("other", revision=saved_revision)


@pytest.mark.parametrize("way", [*WAYS, "copy"])
def test_history_and_revert_reach_back_across_the_jump(store, way):
    kv = store.client()
    first = kv.put("app/k", "first").revision
    kv.put("app/k", "second")
    store.save(way)
    store.go_back(way)
    kv.put("app/k", "third")

    history = command("--endpoints", store.first, "history", "app/k")
    reverted = command("--endpoints", store.first, "revert", "app/k", first)

    assert [word in history.out for word in ("first", "second", "third")] == [True] * 3, history
    assert (reverted.code, kv.get("app/k").text) == (0, "first")


def test_members_that_are_restored_apart_serve_nothing_before_the_jump(hosts, tmp_path):
    """A key whose TTL has passed must not be deleted at a lost revision."""
    hosts.up((1, 2, 3), *hosts.three)
    urls = [hosts.client_urls[number] for number in (1, 2, 3)]
    with raftkv.connect(urls, timeout=WAIT_S) as kv:
        saved_revision = kv.put("brief", "1", ttl=2).revision
        kv.maintenance.snapshot(tmp_path / "saved.db")
        wait_for(lambda: kv.get("brief") is None)
        tokens = [kv.put("k", "lost").revision]

        for _ in range(2):
            hosts.crash(1, 2, 3)
            for number in (1, 2, 3):
                hosts.restore(number, tmp_path / "saved.db")
            hosts.up((1, 2), *hosts.three)
            tokens.append(kv.put("k", "new").revision)
            hosts.up(3, *hosts.three)

            with raftkv.connect(urls[2], timeout=WAIT_S) as late, late.watch("brief", revision=saved_revision) as watch:
                created, deleted = (watch.next(timeout=WAIT_S).revision for _ in range(2))
            assert created == saved_revision
            assert min(deleted, tokens[-1]) > tokens[-2]
