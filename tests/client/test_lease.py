"""Leases of the client on etcd and on raftkv: they are renewed while they are held, and lost by the owner's own
clock.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import queue
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from tests.client.in_namespace import metadata_for
from tests.client.lease_failovers import live_through_kills
from tests.server.grpc_api import Api
from tests.server.process import servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long

WAIT_S = 30.0
TTL_S = 4
"""Renewed after a third of it, so the owner can be suspended for the rest."""


async def wait_for_count(kv: raftkv.AsyncClient, prefix: str, count: int) -> None:
    async with asyncio.timeout(WAIT_S):
        while await kv.count(prefix=prefix) != count:  # noqa: ASYNC110 - nothing tells of it
            await asyncio.sleep(0.01)


def is_renewed(remaining: Callable[[], float]) -> Callable[[], bool]:
    """Whether the remaining time has grown."""
    last = remaining()

    def look() -> bool:
        nonlocal last
        before, last = last, remaining()
        return last > before

    return look


def test_a_lease_is_renewed_and_deletes_its_keys_at_the_end(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv:
        with kv.lease(TTL_S) as lease:
            kv.put("lease/a", "1", lease=lease)
            kv.txn().then(kv.op.put("lease/b", "2", lease=lease)).commit()
            assert lease.keys() == (b"lease/a", b"lease/b")
            assert lease.id in kv.leases()
            assert kv.txn().when(kv["lease/a"].lease == lease).commit().succeeded
            assert 0 < lease.remaining() <= lease.ttl
            wait_for(is_renewed(lease.remaining), "it was not renewed")
            assert not lease.lost.is_set()

        assert lease.lost.is_set()
        assert kv.count(prefix="lease/") == 0
        assert lease.id not in kv.leases()
        with pytest.raises(raftkv.LeaseLost, match="it was revoked"):
            kv.put("lease/c", "3", lease=lease)


def test_the_owner_of_a_lease_is_notified_when_it_is_revoked(endpoint: str) -> None:
    told: queue.Queue[raftkv.Lease] = queue.Queue()
    with raftkv.connect(endpoint) as kv:
        lease = kv.lease(TTL_S, on_lost=lambda lost: (lost.keys(), told.put(lost)))
        assert not lease.lost.wait(0.01)
        revoke(endpoint, lease.id)

        assert lease.lost.wait(WAIT_S)
        assert told.get(timeout=WAIT_S) is lease
        with pytest.raises(raftkv.LeaseLost, match="the server reports"):
            lease.require()
        with pytest.raises(raftkv.LeaseLost) as refused:
            kv.put("late", "", lease=lease)
        assert refused.value.outcome is raftkv.Outcome.NOT_APPLIED
        assert kv.get("late") is None


def revoke(endpoint: str, lease_id: int) -> None:
    """Revoke the lease from outside the client."""
    api = Api(endpoint.removeprefix("http://"))
    api.call(
        "etcdserverpb.Lease", "LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease_id), metadata=metadata_for(endpoint)
    )
    api.close()


def test_a_lease_is_lost_by_the_local_clock_without_a_server(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        server = servers.start().ready()
        with raftkv.connect(server.endpoint) as kv:
            lease = kv.lease(2)
            server.process.kill()
            gone_at = time.monotonic() + lease.remaining()

            assert lease.lost.wait(WAIT_S)
            assert time.monotonic() >= gone_at
            with pytest.raises(raftkv.LeaseLost, match="no renewal was confirmed within its TTL"):
                lease.require()


def test_a_lease_continues_after_its_server_restarted(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        flags = ("--listen-client-urls", f"http://127.0.0.1:{servers.ports(1)[0]}")
        server = servers.start(*flags).ready()
        with raftkv.connect(server.endpoint, timeout=20) as kv, kv.lease(12) as lease:
            kv.put("lease/restarted", "", lease=lease)
            server.stop()
            server = servers.start(*flags).ready()
            wait_for(is_renewed(lease.remaining), "it was not renewed")
            assert kv.get("lease/restarted") is not None


def test_a_closed_client_renews_no_lease(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv:
        lease = kv.lease(TTL_S)
    assert lease.lost.wait(WAIT_S)
    with pytest.raises(raftkv.LeaseLost, match="the client is closed"):
        lease.require()


@pytest.mark.parametrize("ttl", [0, -1, -0.5, True, 2**63])
def test_the_ttl_of_a_lease_must_be_positive(ttl: int) -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match="greater than 0"):
        kv.lease(ttl)


def test_a_lease_expires_without_its_owner_but_survives_a_failover() -> None:
    """`python -m tests.client.lease_failovers --kills 50` repeats this, with tighter limits on an idle host."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.start()
        assert len(live_through_kills(cluster, kills=1, late_s=WAIT_S).silent_s) == 1


def test_a_ttl_above_the_servers_maximum_is_refused(endpoint: str) -> None:
    with raftkv.connect(endpoint) as kv, pytest.raises(raftkv.OutOfRange, match="too large lease TTL"):
        kv.lease(10**12)


def test_granting_a_lease_without_a_server_times_out() -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.DeadlineExceeded, match="cannot connect"):
        kv.lease(10, timeout=0.3)


async def test_an_async_lease_is_granted_when_awaited_or_entered(endpoint: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        told: list[raftkv.aio.AsyncLease] = []
        with pytest.raises(RuntimeError, match="not granted yet"):
            _ = kv.lease(TTL_S).id
        lease = await kv.lease(TTL_S, on_lost=told.append)
        await kv.put("lease/async", "", lease=lease)
        assert await lease.keys() == (b"lease/async",)
        assert not await lease.lost.wait(0.01)
        await asyncio.to_thread(revoke, endpoint, lease.id)
        assert await lease.lost.wait(WAIT_S)
        assert told == [lease]

        async with kv.lease(TTL_S) as entered:
            await kv.put("lease/async", "", lease=entered)
        assert await kv.get("lease/async") is None
        assert entered.lost.is_set()


FORKING = """
import os, sys, time, raftkv
with raftkv.connect(sys.argv[1]) as kv, kv.lease(4) as lease, kv.lock("forked", ttl=4) as lock:
    kv.put("forked/by", "", lease=lease)
    child = os.fork()
    if not child:
        assert lease.lost.is_set() and lock.lost.is_set()
        lease.revoke()
        with kv.lease(4) as own:
            kv.put("forked/child", "", lease=own)
        kv.close()
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    end = time.monotonic() + lease.ttl
    while time.monotonic() < end:
        lease.require(), lock.require()
        time.sleep(0.05)
    assert kv.get("forked/by") is not None
    assert kv.txn().when(lock.fence).commit().succeeded
"""


def test_after_a_fork_only_the_parent_has_the_lease(node: str) -> None:
    """This runs in a process of its own because gRPC objects of other tests would not survive the fork."""
    done = subprocess.run(
        [sys.executable, "-c", FORKING, node], timeout=60, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
