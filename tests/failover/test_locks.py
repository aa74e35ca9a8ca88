"""Locks and elections while leaders die: there are never two holders, and no living holder loses its lock."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.client.promises.rounds import watch_count
from tests.client.test_lease import is_renewed
from tests.failover.conftest import Start
from tests.support import WAIT_S, wait_for
from tests.versions.clusters import wait_for_cluster_version

pytestmark = pytest.mark.long

KILLS = 3
CLIENTS = 4
TTL_S = 20


class LockClient(threading.Thread):
    """Acquires the lock again and again, and increments a counter under it with a separate read and write."""

    def __init__(self, cluster: LocalCluster, ends: threading.Event) -> None:
        super().__init__()
        self._endpoints = ",".join(cluster.endpoints.values())
        self._ends = ends
        self.tokens: list[int] = []
        self.written: list[int] = []
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            with raftkv.connect(self._endpoints, timeout=30) as kv:
                while not self._ends.is_set():
                    with kv.lock("counter", ttl=TTL_S, timeout=60) as lock:
                        self._count(kv, lock)
        except BaseException as error:
            self.error = error
            raise

    def _count(self, kv: raftkv.Client, lock: raftkv.Lock) -> None:
        item = kv.get("counted")
        number = 1 + (0 if item is None else int(item.value))
        self.tokens.append(lock.fencing_token)
        try:
            assert kv.txn().when(lock.fence).then(kv.op.put("counted", str(number))).commit().succeeded
        except raftkv.Unavailable:
            return  # The outcome of the write is unknown, but no other holder was there.
        self.written.append(number)


def test_a_lock_never_has_two_holders_while_leaders_are_killed(start_cluster: Start) -> None:
    cluster = start_cluster()
    stop = threading.Event()
    clients = [LockClient(cluster, stop) for _ in range(CLIENTS)]
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=30) as kv, kv.lease(TTL_S) as lease:
        kv.put("alive", "", lease=lease)
        for client in clients:
            client.start()
        leader = ""
        for _ in range(KILLS):
            if leader:
                cluster.restart(leader)
            before = sum(len(client.written) for client in clients)
            leader = cluster.wait_for_leader(deadline_s=60)
            cluster.kill(leader)
            cluster.wait_for_leader(other_than=leader, deadline_s=60)
            wait_for(
                lambda before=before: sum(len(c.written) for c in clients) > before + CLIENTS,  # type: ignore[misc]
                "the lock goes round",
            )
        stop.set()
        for client in clients:
            client.join(120)
        assert [client.error for client in clients] == [None] * CLIENTS
        assert kv.get("alive") is not None
        lease.require()

    written = sorted(number for client in clients for number in client.written)
    assert written == sorted(set(written)), "two wrote the same number: both held the lock"
    tokens = [token for client in clients for token in client.tokens]
    assert len(tokens) == len(set(tokens))


def test_a_lease_is_renewed_at_another_node_while_the_leader_is_paused(start_cluster: Start) -> None:
    cluster = start_cluster()
    leader = cluster.wait_for_leader()
    endpoints = sorted(cluster.endpoints, key=lambda name: name != leader)
    with (
        raftkv.connect([cluster.endpoints[name] for name in endpoints], timeout=30) as kv,
        kv.lock("held", ttl=12) as lock,
        kv.lease(12) as lease,
    ):
        cluster.pause(leader)
        wait_for(is_renewed(lease.remaining), "it is renewed")
        assert kv.txn().when(lock.fence).commit().succeeded
        lease.require()
        cluster.resume(leader)


@pytest.mark.parametrize("fault", ["pause", "stop"])
def test_a_waiter_keeps_its_place_if_the_member_at_which_it_waits_fails(start_cluster, fault):
    cluster = start_cluster()
    endpoints = list(cluster.endpoints.values())
    wait_for_cluster_version(endpoints, CLUSTER_VERSION)
    with ThreadPoolExecutor() as threads, raftkv.connect(endpoints, timeout=WAIT_S) as kv, kv.lease(600) as lease:
        holder, lock = f"held/{lease.id:x}", kv.lock("held", ttl=600)
        kv.put(holder, "", lease=lease)
        waiting = threads.submit(lock.acquire)
        wait_for(lambda: any(map(watch_count, endpoints)), "the waiter's call")
        place = max(item.create_revision for item in kv.range(prefix="held/"))
        member = max(cluster.endpoints, key=lambda name: watch_count(cluster.endpoints[name]))

        getattr(cluster, fault)(member)
        assert not waiting.done()
        kv.delete(holder)

        assert waiting.result(WAIT_S)
        assert lock.fencing_token == place
        if fault == "pause":
            cluster.resume(member)
