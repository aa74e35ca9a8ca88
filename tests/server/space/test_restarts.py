"""A member that has just started has the size and the limits that it had before.

Evictable keys are those that a full store may delete. A *side* is a server with the tokens of its users.
"""

import time
from contextlib import closing, suppress

import pytest

import raftkv
import raftkv.testing
from raftkv.config import ServerConfig
from raftkv.lab.cluster import LocalCluster
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.server.space.capacity import OwnProfile
from raftkv.server.space.keeper import POLL_INTERVAL_S
from tests.failover.test_unequal_members import serve
from tests.server.space.test_keeper import FLAGS, PERCENT, QUOTA, compacted
from tests.state.auth.signing_in import ServerWithUsers
from tests.state.machine.support import apply, open_machine, put
from tests.support import WAIT_S, wait_for


def test_the_room_on_a_disk_includes_the_database_before_the_first_commit(tmp_path):
    def room_bytes(machine):
        return OwnProfile(ServerConfig(data_dir=tmp_path), machine, free_bytes=lambda: 1)().room_bytes

    with closing(open_machine(tmp_path)) as machine:
        apply(machine, put(b"a", bytes(1 << 20)))
        machine.commit()
        before = room_bytes(machine)

    with closing(open_machine(tmp_path)) as machine:
        assert room_bytes(machine) == pytest.approx(before, rel=0.05)
        assert before > 1 << 20


def restart(cluster, *flags):
    """Start the member again, and give it time to measure its database."""
    cluster.use_command("n1", serve(*flags))
    cluster.restart("n1")
    cluster.wait_for_leader()
    time.sleep(2 * POLL_INTERVAL_S)


@pytest.mark.long
def test_a_member_can_restart_at_each_stage_of_a_store_that_fills_up():
    def state():
        return kv.count(prefix=""), compacted(kv), len(kv.maintenance.alarms())

    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.use_command("n1", serve(*FLAGS))
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            with closing(ServerWithUsers(cluster.endpoint("n1"))) as side:
                side.call("etcdserverpb.Lease", "LeaseGrant", ID=EVICTABLE_LEASES[0], TTL=3600)
            for number in range(55):
                kv.put(f"cache/{number}", PERCENT, lease=EVICTABLE_LEASES[0])
            restart(cluster, *FLAGS)
            assert state() == (55, 0, 0)

            restart(cluster, *FLAGS, "--limit-history", f"--watchdog-disk-free={1 << 50}")  # The disk seems full.
            assert state() == (55, 0, 0)

            restart(cluster, f"--quota-backend-bytes={QUOTA * 6 // 10}", *FLAGS[1:])
            wait_for(lambda: compacted(kv), "an eviction")
            assert kv.count(prefix="cache/") > 20

            restart(cluster, *FLAGS)
            with suppress(raftkv.ResourceExhausted):
                for number in range(500):
                    kv.put(f"own/{number}", PERCENT)
            wait_for(lambda: kv.status().db_size_in_use > QUOTA and kv.maintenance.alarms(), "the alarm")
            owned = kv.count(prefix="own/")
            restart(cluster, *FLAGS)
            assert kv.count(prefix="own/") == owned
            with pytest.raises(raftkv.ResourceExhausted):
                kv.put("more", "")


@pytest.mark.long
@pytest.mark.parametrize(("keys", "is_halved"), [(38, False), (1, True)], ids=["little history", "much history"])
def test_a_start_halves_a_short_history_only_if_that_is_overdue(keys, is_halved):
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.use_command("n1", serve(*FLAGS))
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            for number in range(40):
                kv.put(f"own/{number % keys}", PERCENT)

            restart(cluster, f"--quota-backend-bytes={QUOTA}", "--limit-history")

            wait_for(lambda: bool(compacted(kv)) is is_halved, "the expected history")


@pytest.mark.long
def test_a_store_that_is_full_of_kept_history_recovers_after_a_start_without_the_flag():
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.use_command("n1", serve(*FLAGS, "--limit-history=false"))
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            with suppress(raftkv.ResourceExhausted):
                for _ in range(110):
                    kv.put("own", PERCENT)
            wait_for(kv.maintenance.alarms, "the alarm")
            assert not compacted(kv)

            restart(cluster, *FLAGS)

            wait_for(lambda: not kv.maintenance.alarms(), "the end of the alarm")
            kv.put("own", PERCENT)
