"""A real node removes history only if that makes room that is needed."""

import re
import time
from contextlib import closing
from functools import partial
from urllib.request import urlopen

import pytest

import raftkv
import raftkv.testing
from raftkv.lab.cluster import LocalCluster
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.server.space.keeper import POLL_INTERVAL_S
from tests.failover.test_unequal_members import limit_memory, serve
from tests.state.auth.signing_in import Side
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long

QUOTA = 8 << 20
PERCENT = bytes(QUOTA // 100 - 2100)
"""With its pages, this value takes 0.98 % of the quota."""
FLAGS = [f"--quota-backend-bytes={QUOTA}", "--auto-compaction-retention=72h"]
LEASE = EVICTABLE_LEASES[0]


def compacted(kv):
    return max(0, kv.hash_kv().compact_revision)


def test_a_deletion_in_a_nearly_full_store_stays_in_the_history_until_writes_need_its_room():
    with raftkv.testing.cluster(1, flags=FLAGS) as cluster, cluster.connect(timeout=WAIT_S) as kv:

        def let_the_keeper_measure():
            for _ in range(4):
                kv.increment("visits")
                time.sleep(POLL_INTERVAL_S)

        revision = [kv.put(f"{number % 3}/{number}", PERCENT).revision for number in range(84)][-1]
        let_the_keeper_measure()

        kv.delete(prefix="0/")
        let_the_keeper_measure()

        assert kv.get("0/0", revision=revision).value == PERCENT
        for number in range(25):
            kv.put(f"new/{number}", PERCENT)
        wait_for(lambda: compacted(kv) > revision, "a compaction")


def test_history_stays_until_its_removal_frees_space_and_then_only_the_oldest_goes():
    with (
        raftkv.testing.cluster(1, flags=FLAGS) as cluster,
        cluster.connect(timeout=WAIT_S) as kv,
        closing(Side(cluster.endpoints[0])) as side,
    ):
        side.call("etcdserverpb.Lease", "LeaseGrant", ID=LEASE, TTL=3600)
        kv.put("cached", "1", lease=LEASE)
        for number in range(84):
            kv.put(f"own/{number:02}", PERCENT)
        for _ in range(4):
            kv.increment("visits")
            time.sleep(POLL_INTERVAL_S)
        assert not compacted(kv)

        revisions = [kv.delete(f"own/{number:02}").revision for number in range(40)]
        wait_for(lambda: kv.status().db_size_in_use < 0.8 * QUOTA and compacted(kv), "a compaction")

        assert revisions[0] < compacted(kv) < revisions[20]
        assert kv.exists("cached")


def test_without_flags_history_stays_while_there_is_room_and_never_stops_writes():
    with raftkv.testing.cluster(3, flags=FLAGS[:1]) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        for _ in range(70):
            kv.put("own", PERCENT)
        wait_for(lambda: kv.status().db_size_in_use > 0.65 * QUOTA, "a commit")
        assert not compacted(kv)

        for _ in range(230):
            kv.put("own", PERCENT)

        assert (kv.get("own").version, kv.maintenance.alarms()) == (300, ())


def test_the_quota_metric_and_the_history_follow_the_memory_limit(tmp_path):
    def share():
        with urlopen(f"http://{cluster.endpoint('n1')}/metrics", timeout=WAIT_S) as response:
            values = dict(re.findall(r"^(\w+) (.+)$", response.read().decode(), re.MULTILINE))
        return float(values["etcd_mvcc_db_total_size_in_use_in_bytes"]) / float(
            values["etcd_server_quota_backend_bytes"]
        )

    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        flags = ("--limit-history", "--auto-compaction-retention=24h")
        cluster.use_command("n1", serve(*flags, process=limit_memory(tmp_path, "4000000")))  # For 6,000 versions.
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            write = partial(kv.put_many, dict.fromkeys("abcdefghij", ""))
            for _ in range(280):
                write()
            wait_for(lambda: 0.4 < share() < 0.8, "a commit")
            assert not compacted(kv)

            for _ in range(210):
                write()

            wait_for(lambda: compacted(kv), "a compaction")
