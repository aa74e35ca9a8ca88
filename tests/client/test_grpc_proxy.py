"""Renewals through etcd's gRPC proxy, which cancels a call as soon as the client has ended its side."""

import subprocess
import sys
import time

import pytest

import raftkv
from raftkv.client.coordination import lease_calls
from raftkv.client.transport.channel import Channel
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from tests.needs import needs
from tests.support import WAIT_S, free_port

pytestmark = needs("etcd")
TTL_S = 4


@pytest.fixture(scope="module")
def member():
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        yield cluster.endpoint(cluster.up())


@pytest.fixture(scope="module")
def proxy(member, tmp_path_factory):
    address = f"127.0.0.1:{free_port()}"
    flags = [f"--endpoints={member}", f"--listen-addr={address}", f"--advertise-client-url={address}"]
    with subprocess.Popen(["etcd", "grpc-proxy", "start", *flags], cwd=tmp_path_factory.mktemp("proxy")) as process:
        yield address
        process.kill()


def test_locks_and_leases_outlast_their_ttl_behind_the_proxy(proxy):
    with raftkv.connect(proxy, timeout=WAIT_S) as kv, kv.lock("a", ttl=TTL_S) as lock, kv.lease(TTL_S) as lease:
        kv.put("leased", "", lease=lease)

        time.sleep(1.25 * TTL_S)

        assert kv.txn().when(lock.fence, kv["leased"].exists).commit().succeeded


def test_the_command_renews_only_an_existing_lease_behind_the_proxy(proxy):
    def renews(lease_id):
        words = [f"--endpoints={proxy}", "lease", "keep-alive", "--once", f"{lease_id:x}"]
        return subprocess.run([sys.executable, "-m", "raftkv", *words], check=False).returncode == 0

    with raftkv.connect(proxy, timeout=WAIT_S) as kv, kv.lease(600) as lease:
        assert (renews(lease.id), renews(1)) == (True, False)


@pytest.mark.parametrize(("server", "unary_count"), [("member", 3), ("proxy", 1)])
async def test_renewals_stay_unary_calls_unless_a_proxy_has_cut_one(request, monkeypatch, server, unary_count):
    asked, ask = [], Channel.ask
    monkeypatch.setattr(
        Channel, "ask", lambda self, path, *rest, **options: asked.append(path) or ask(self, path, *rest, **options)
    )
    limits = raftkv.Limits(stall_s=WAIT_S)

    async with (
        raftkv.AsyncClient((request.getfixturevalue(server),), timeout=WAIT_S, limits=limits) as kv,
        kv.lease(600) as lease,
    ):
        for _ in range(3):
            await kv._sender.send(lease_calls.keep_alive(lease.id), None)

    assert asked.count(paths.LEASE_KEEP_ALIVE) == unary_count
