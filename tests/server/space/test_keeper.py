"""A real node removes history only if that makes room that is needed.

*History* is the old revisions, and the *keeper* is the task that measures the database and frees space. Evictable keys
are those that a full store may delete. A *side* is a server with the tokens of its users.
"""

import re
import time
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from urllib.request import urlopen

import pytest

import raftkv
import raftkv.testing
from raftkv.lab.cluster import LocalCluster
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.server.space.keeper import POLL_INTERVAL_S
from tests.failover.test_unequal_members import limit_memory, serve
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long

QUOTA = 8 << 20
PERCENT = bytes(QUOTA // 100 - 2100)
"""With its pages, this value takes 0.98 % of the quota."""
FLAGS = [f"--quota-backend-bytes={QUOTA}", "--auto-compaction-retention=72h"]
LEASE = EVICTABLE_LEASES[0]


def compacted(kv):
    return max(0, kv.hash_kv().compact_revision)


def metric(endpoint, name):
    with urlopen(f"http://{endpoint}/metrics", timeout=WAIT_S) as response:
        return float(re.search(rf"^{name} (.+)$", response.read().decode(), re.MULTILINE)[1])


def test_a_deletion_in_a_nearly_full_store_stays_in_the_history_until_writes_need_its_room():
    with raftkv.testing.cluster(1, flags=FLAGS) as cluster, cluster.connect(timeout=WAIT_S) as kv:

        def let_the_keeper_measure():
            for _ in range(4):
                kv.increment("visits")
                time.sleep(POLL_INTERVAL_S)

        revision = [kv.put(f"{number % 3}/{number}", PERCENT).revision for number in range(97)][-1]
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
        closing(ServerWithUsers(cluster.endpoints[0])) as side,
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


def test_old_values_stay_in_a_store_that_is_almost_nine_tenths_full_and_later_only_the_oldest_go():
    with raftkv.testing.cluster(1, flags=FLAGS[:1]) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        revisions = [kv.put(f"own/{number % 65}", PERCENT).revision for number in range(88)]
        wait_for(lambda: metric(cluster.endpoints[0], "raftkv_removable_history_bytes") > 0.1 * QUOTA, "an estimate")
        wait_for(lambda: kv.status().db_size_in_use > 0.85 * QUOTA, "a commit")
        assert not compacted(kv)

        for number in range(23, 29):
            kv.put(f"own/{number}", PERCENT)
        wait_for(lambda: compacted(kv) and kv.status().db_size_in_use < 0.9 * QUOTA, "a compaction")

        assert revisions[65] < compacted(kv) < revisions[75]


@pytest.mark.parametrize(("count", "is_compacted"), [(40, False), (500, True)], ids=["3 MiB", "40 MiB"])
def test_a_full_disk_takes_only_a_large_history(count, is_compacted):
    flags = [f"--watchdog-disk-free={1 << 50}"]  # The disk seems full.
    with raftkv.testing.cluster(1, flags=flags) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        for _ in range(count):
            kv.put("own", PERCENT)
        wait_for(lambda: compacted(kv) or kv.status().db_size_in_use > count * len(PERCENT), "a commit")
        time.sleep(2 * POLL_INTERVAL_S)

        wait_for(lambda: bool(compacted(kv)) is is_compacted, "the expected history")


def fill(kv, rows_of, lease=0):
    """Write batches until the store is full."""
    with suppress(raftkv.ResourceExhausted):
        for batch in range(1000):
            kv.put_many(rows_of(batch), lease=lease)
    wait_for(kv.maintenance.alarms, "the alarm")


@pytest.mark.parametrize("way", ["deletion", "lease", "kept history"])
def test_the_end_of_all_keys_in_one_revision_ends_the_alarm(way):
    flags = [f"--quota-backend-bytes={QUOTA // 8}", *(["--limit-history=false"] if way == "kept history" else [])]
    with raftkv.testing.cluster(3, flags=flags) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        lease = kv.lease(600)
        fill(kv, lambda batch: {f"own/{batch}/{at:0100}": "" for at in range(100)}, lease.id * (way == "lease"))
        count, deleted_at = kv.count(prefix=""), kv.status().revision + 1
        with kv.watch(prefix="", revision=deleted_at) as early:
            if way == "lease":
                lease.revoke()
            else:
                kv.delete(prefix="own/")
            if way == "kept history":
                kv.compact(deleted_at)
            wait_for(lambda: not kv.maintenance.alarms(), "the end of the alarm")

            later = kv.put("later", "").revision
            # The end of a lease also frees the list of its keys, which can be enough without an empty revision.
            assert later == deleted_at + 2 or (way, later) == ("lease", deleted_at + 1)
            with suppress(raftkv.Compacted):  # Its outbox can be too small for the events.
                assert [len(list(batch)) for batch in islice(early, 2)] == [count, 1]
        with pytest.raises(raftkv.Compacted), kv.watch(prefix="", revision=later - 2) as late:
            next(late)
        with kv.watch(prefix="", revision=deleted_at + 1) as resumed:
            assert next(resumed).revision == later
        assert len({kv.hash_kv(later, endpoint=one).hash for one in cluster.endpoints}) == 1


def test_lasting_values_among_heartbeats_fill_most_of_the_quota():
    def rows_of(batch):
        return dict((f"beat/{at}", bytes(300)) if at % 10 else (f"own/{batch}/{at}", bytes(600)) for at in range(100))

    flags = [f"--quota-backend-bytes={QUOTA // 2}"]
    with raftkv.testing.cluster(1, flags=flags) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        fill(kv, rows_of)

        assert 600 * kv.count(prefix="own/") > 0.55 * QUOTA / 2


def test_the_quota_metric_and_the_history_follow_the_memory_limit(tmp_path):
    def share():
        endpoint = cluster.endpoint("n1")
        return metric(endpoint, "etcd_mvcc_db_total_size_in_use_in_bytes") / metric(
            endpoint, "etcd_server_quota_backend_bytes"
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

            for _ in range(330):
                write()

            wait_for(lambda: compacted(kv), "a compaction")
