"""With `--limit-history`, writes that outrun the compaction wait for it. Only current data fills the store.

A *side* is a server with the tokens of its users.
"""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

import raftkv
import raftkv.testing
from raftkv.errors import NO_SPACE, TOO_MANY_REQUESTS
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from tests.forking.commands import FORKED
from tests.server.space.test_keeper import FLAGS, QUOTA
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long

VALUE = bytes(QUOTA // 20)
PUT = {"key": b"one", "value": VALUE}
COUNT = 30
LATE_COMPACTION = """
import asyncio, pathlib
from raftkv.server.space import keeper

async def compact_late(node, revision, compact=keeper.compact):
    while pathlib.Path({marker!r}).exists():
        await asyncio.sleep(0.01)
    await compact(node, revision)

keeper.compact = compact_late
"""
"""Freeing space takes as long as a file exists, in place of the millions of small versions of a large store."""
LARGER_FOLLOWERS = f"""
from raftkv.raft import RoleName
from raftkv.server.space import capacity, keeper

keeper.ALARM_WAIT_S = 0.5
capacity.Capacity.quota_bytes = property(lambda one: {QUOTA} // (1 if one._node.raft.role is RoleName.LEADER else 2))
"""


@contextmanager
def altered_cluster(nodes, change):
    """Start members that first execute the code `change`."""
    program = f"{FORKED}{change}\nfrom raftkv.cli import main\nmain()"
    command = [sys.executable, "-c", program, "serve"]
    with LocalCluster.temporary(nodes=nodes, proxy=False, command=command, flags=FLAGS) as cluster:
        cluster.up()
        yield cluster


def put_until_refused(kv, keys):
    """Return the error's text. The size counts only from the next commit on, so the number of puts varies."""
    with pytest.raises(raftkv.ResourceExhausted) as refused:
        list(map(kv.put, keys, [VALUE] * len(keys)))
    return refused.value.message


def put_in_batches(endpoint):
    with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
        for _ in range(COUNT):
            kv.put("one", VALUE)


def put_as_in_etcd(endpoint):
    with closing(ServerWithUsers(endpoint)) as side:
        for _ in range(COUNT // 2):
            side.call("etcdserverpb.KV", "Put", **PUT)
            side.call("etcdserverpb.KV", "Txn", success=[rpc_pb2.RequestOp(request_put=PUT)])


@pytest.mark.parametrize(("members", "flags"), [(1, FLAGS), (1, FLAGS[:1]), (3, FLAGS)], ids=["one", "short", "three"])
def test_a_burst_of_nine_quotas_is_not_refused_at_any_member(members, flags):
    with raftkv.testing.cluster(members, flags=[*flags, "--limit-history"]) as cluster, ThreadPoolExecutor(6) as pool:
        endpoints = list(cluster.endpoints) * (3 // members)

        for writer in [pool.submit(put, one) for put in (put_in_batches, put_as_in_etcd) for one in endpoints]:
            writer.result()

        with cluster.connect(timeout=WAIT_S) as kv:
            assert (kv.require("one").version, kv.maintenance.alarms()) == (6 * COUNT, ())


def test_current_data_still_fills_the_store_and_after_its_deletion_a_burst_fits_again():
    with raftkv.testing.cluster(1, flags=[*FLAGS, "--limit-history"]) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        with pytest.raises(raftkv.ResourceExhausted):
            list(map(kv.put, map(str, range(60)), [VALUE] * 60))
        wait_for(kv.maintenance.alarms, "the alarm")

        for number in range(60):
            kv.delete(str(number))
        wait_for(lambda: not kv.maintenance.alarms(), "the end of the alarm")
        put_in_batches(cluster.endpoints[0])

        assert kv.require("one").version == COUNT


def test_history_raises_no_alarm_however_long_its_removal_takes(tmp_path):
    marker = tmp_path / "is-compacting"
    marker.touch()
    with (
        altered_cluster(1, LATE_COMPACTION.format(marker=str(marker))) as cluster,
        raftkv.connect(cluster.endpoint("n1"), timeout=14) as kv,  # A write waits for half of that.
    ):
        assert (put_until_refused(kv, ["one"] * 100), kv.maintenance.alarms()) == (TOO_MANY_REQUESTS, ())

        marker.unlink()

        assert kv.put("small", "v").revision


def test_a_deletion_just_before_a_jump_of_the_revision_is_compacted(tmp_path):
    with LocalCluster.temporary(nodes=1, proxy=False, flags=FLAGS) as cluster:
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            for number in range(12):
                kv.put(f"old/{number}", VALUE)
            deleted = kv.delete(prefix="old/").revision
        cluster.stop("n1")
        shutil.copytree(shutil.move(cluster.data_path("n1"), tmp_path / "original"), cluster.data_path("n1"))
        cluster.up()

        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            assert kv.put("first", "v").revision > deleted + 1
            for number in range(10):
                kv.put(f"new/{number}", VALUE)

            wait_for(lambda: kv.hash_kv().compact_revision > deleted, "a compaction")


def test_current_data_raises_the_alarm_while_a_member_is_down():
    with raftkv.testing.cluster(3, flags=FLAGS) as cluster:
        down, follower = set(cluster.names) - {cluster.leader}
        cluster.kill(down)

        with cluster.connect(follower, timeout=WAIT_S) as kv:
            assert put_until_refused(kv, list(map(str, range(100)))) == NO_SPACE
            wait_for(kv.maintenance.alarms, "the alarm")


def test_a_full_follower_accepts_writes_beside_a_leader_with_room():
    with altered_cluster(3, LARGER_FOLLOWERS) as cluster:
        follower = min(set(cluster.names) - {cluster.wait_for_leader()})
        with raftkv.connect(cluster.endpoint(follower), timeout=WAIT_S) as kv:
            for number in range(14):
                kv.put(str(number), VALUE)
            wait_for(lambda: kv.status().db_size_in_use > QUOTA / 2, "a commit above the follower's limit")

            assert kv.put("small", "v").revision
            assert kv.maintenance.alarms() == ()
