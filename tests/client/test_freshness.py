"""A mirror is never older than its `age` says, and reads all keys again when the store has gone back.

A *mirror* is a dictionary of the keys with a prefix, which a watch keeps current. The store *goes back* when a restore
loses writes. The fixture `endpoint` runs a test on raftkv and on etcd. `relays_to` puts TCP relays with adjustable
faults before servers.
"""

import time
import uuid
from contextlib import contextmanager

import pytest

import raftkv
import raftkv.testing
from raftkv.client.transport.engine import Engine
from raftkv.pb.early_progress import has_early_progress
from tests.client.bad_network import relays_to
from tests.needs import needs
from tests.server.etcd_process import etcd_in
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr("raftkv.client.watches.freshness.CHECK_S", 0.1)


def wait_until_current(mirror):
    began = time.monotonic()
    wait_for(lambda: time.monotonic() - began > mirror.age + 0.05)


@pytest.fixture(params=["raftkv", pytest.param("etcd", marks=needs("etcd"))])
def empty_store(request, tmp_path_factory):
    @contextmanager
    def start():
        if request.param == "etcd":
            with etcd_in(tmp_path_factory.mktemp("etcd")) as address:
                yield address
        else:
            with servers_in(tmp_path_factory.mktemp("node")) as servers:
                yield servers.start().ready().endpoint

    return start


def test_quiet_mirrors_stay_young_beside_other_writes_and_a_watch_of_the_future(kv):
    prefix = uuid.uuid4().hex
    with kv.watch(prefix, revision=10**9), kv.mirror(f"{prefix}/a/") as first:
        kv.put(prefix, "")
        with kv.mirror(f"{prefix}/b/") as second:
            wait_until_current(first)
            wait_until_current(second)


def test_a_report_of_progress_is_no_change_but_advances_the_revision(kv):
    prefix, changes = uuid.uuid4().hex, []
    with kv.mirror(f"{prefix}/", on_change=changes.append) as mirror:
        written = kv.put(prefix, "").revision
        wait_until_current(mirror)

        assert changes == []
        assert (mirror.revision >= written) is not has_early_progress(kv.status().version)


def test_the_age_includes_the_time_for_which_a_change_is_in_flight(kv, endpoint):
    prefix = uuid.uuid4().hex
    with relays_to([endpoint.removeprefix("http://")]) as network, raftkv.connect(network.endpoints) as far:
        mirror = far.mirror(prefix, timeout=WAIT_S)
        network.bytes_per_s = 200_000
        kv.put(prefix, "x" * 200_000)
        written_at = time.monotonic()

        def has_arrived():
            behind_s, age = time.monotonic() - written_at, mirror.age
            assert mirror or age >= behind_s
            return bool(mirror)

        wait_for(has_arrived)


def test_a_mirror_reads_its_keys_again_whether_a_new_store_is_behind_or_ahead(empty_store, caplog):
    with relays_to([""]) as network, raftkv.connect(network.endpoints, timeout=WAIT_S) as kv:
        mirror = None
        for key, write_count in [("old", 10), ("behind", 2), ("ahead", 20)]:
            with empty_store() as address, raftkv.connect(address, timeout=WAIT_S) as near:
                near.put(f"running/{key}", "v")
                for _ in range(write_count):
                    near.put("other", "")
                network.servers[0], network.new_connections = address, "served"
                mirror = kv.mirror("running/") if mirror is None else mirror
                wait_until_current(mirror)
                assert dict(mirror) == {key: "v"}
                mirror.wait(revision=near.put(f"running/{key}", "w").revision, timeout=WAIT_S)
                assert dict(mirror) == {key: "w"}
                network.new_connections = "refused"
                is_told = "reads its keys again" in caplog.text or "the store has gone back" in caplog.text
                assert is_told == (key != "old")
                caplog.clear()


def test_a_mirror_does_not_read_its_keys_again_after_a_restart(caplog):
    with raftkv.testing.cluster(1) as cluster, cluster.connect(timeout=WAIT_S) as kv, kv.mirror("p/") as mirror:
        kv.put("p/old", "")
        kv.put_many({"p/a": "", "p/b": ""})
        mirror.wait(revision=kv.delete("p/a").revision, timeout=WAIT_S)

        cluster.kill("n1")
        cluster.start("n1")
        mirror.wait(revision=kv.put("p/c", "").revision, timeout=WAIT_S)
        wait_until_current(mirror)

    assert "reads its keys again" not in caplog.text


def test_a_mirror_sends_no_reads_while_no_server_accepts_its_watch(monkeypatch):
    async def refuse(*_):
        read_at.append(time.monotonic())
        raise raftkv.Unavailable("etcdserver: no leader")

    with raftkv.testing.cluster(1) as cluster, cluster.connect(timeout=WAIT_S) as kv, kv.mirror("p/") as mirror:
        wait_until_current(mirror)
        read_at = [time.monotonic()]
        monkeypatch.setattr(Engine, "perform", refuse)

        cluster.kill("n1")

        killed_at = time.monotonic()
        wait_for(lambda: time.monotonic() > max(killed_at, read_at[-1]) + 0.5, "a pause of five checks")


def test_a_mirror_stays_young_after_a_compaction_has_ended_the_watch_of_another(empty_store):
    with (
        empty_store() as address,
        relays_to([address]) as network,
        raftkv.connect(network.endpoints, timeout=WAIT_S) as kv,
        raftkv.connect(address, timeout=WAIT_S) as near,
    ):
        old, new = kv.mirror("old/"), kv.mirror("new/")
        old.wait(revision=near.put("old/key", "").revision, timeout=WAIT_S)
        near.compact(new.wait(revision=near.put("new/key", "").revision, timeout=WAIT_S))

        network.break_connections()
        wait_for(lambda: len(network.accepted_at) >= 4)
        old.wait(revision=near.put("old/key", "").revision, timeout=WAIT_S)
        near.put("other", "")

        wait_until_current(old)
        wait_until_current(new)


@pytest.mark.parametrize("older_bytes", [0, 100_000])
def test_a_mirror_notices_a_new_store_with_the_same_revisions_and_the_same_last_key(empty_store, older_bytes):
    with relays_to([""]) as network, raftkv.connect(network.endpoints, timeout=WAIT_S) as kv:
        mirror = None
        for database in ("old", "new"):
            with empty_store() as address, raftkv.connect(address, timeout=WAIT_S) as near:
                near.put("config/older", "x" * older_bytes)
                near.put("config/database", database)
                network.servers[0] = address
                if mirror is None:
                    mirror = kv.mirror("config/")
                revision = near.put("config/last", "").revision
                network.new_connections = "served"
                mirror.wait(revision=revision, timeout=WAIT_S)

                wait_until_current(mirror)

                assert mirror["database"] == database
                network.new_connections = "refused"
