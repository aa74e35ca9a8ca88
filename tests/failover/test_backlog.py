"""No lease expires while all members have a backlog of committed entries to apply.

`benchmarks.backlog` has real loads; here, the state machines sleep. Small work is what the event loop applies or reads
itself, instead of the apply thread. `production` runs three members with TLS and users, called a *site*.
"""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import raftkv
import raftkv.aio
from raftkv.client.transport import cluster_check
from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.pb import paths
from tests.needs import needs
from tests.rigs.lease_holders import go_lease, json_lease, python_lock
from tests.rigs.production import PASSWORD, production
from tests.server.flags.altered_serve import COMMAND, SLOW_KEY
from tests.support import wait_for

pytestmark = pytest.mark.long

TTL_S = 5
WAIT_S = 90


@pytest.fixture
def site():
    with production(COMMAND) as site:
        yield site


def make_backlog(site, seconds):
    """Return when the members have applied it."""

    def send(number):
        with site.caller(site.cluster.names[number % 3]) as caller, suppress(Unavailable, DeadlineExceeded):
            caller.call(paths.DELETE_RANGE, key=SLOW_KEY, range_end=b"z", prev_kv=True)  # No small work.

    with ThreadPoolExecutor(seconds) as pool:
        list(pool.map(send, range(seconds)))
    with raftkv.connect(site.endpoints, timeout=WAIT_S, **site.files("root")) as kv:
        kv.put("done", "")


def start_service(site, stack):
    ca, cert, key = site.files("shop").values()
    flags = [f"--endpoints={','.join(site.endpoints)}", f"--cacert={ca}", f"--cert={cert}", f"--key={key}"]
    command = [sys.executable, "-m", "raftkv", *flags, "lock", "--service", f"--ttl={TTL_S}", "shop/web", "--"]
    service = subprocess.Popen([*command, "sh", "-c", "echo $$; exec sleep 600"], stdout=subprocess.PIPE)
    stack.enter_context(service)
    stack.callback(service.terminate)
    return int(service.stdout.readline())


@needs("etcdctl")
@pytest.mark.parametrize("seconds", [12, pytest.param(30, marks=pytest.mark.before_release)])
def test_locks_leases_services_schedules_and_jobs_outlast_a_backlog(site, seconds):
    runs, is_over = [], threading.Event()

    def scheduled(run):
        runs.append(run)
        is_over.wait(WAIT_S)

    with ExitStack() as stack:
        kv = stack.enter_context(raftkv.connect(site.endpoints, timeout=WAIT_S, **site.files("shop")))
        stack.callback(kv.every("1s", scheduled, name="shop/report", ttl=TTL_S).close)
        stack.callback(is_over.set)
        queue = kv.queue("shop/mails", ttl=TTL_S)
        queue.put("welcome")
        job, service_pid = queue.get(), start_service(site, stack)
        holds = (python_lock, go_lease, json_lease)
        holders = [hold(site, name, TTL_S, stack) for name in site.cluster.names for hold in holds]
        wait_for(lambda: runs, "run of the schedule")

        make_backlog(site, seconds)

        assert [is_lost() for is_lost in holders] == [False] * len(holders)
        assert subprocess.run(["ps", "-p", str(service_pid)], capture_output=True).returncode == 0
        job.done()
        runs[0].done()


async def test_a_lease_outlasts_a_backlog_in_which_its_client_has_other_calls_and_a_revoked_lease(site):
    async with raftkv.aio.connect(site.endpoints[0], timeout=WAIT_S, **site.files("shop")) as kv:
        kept, revoked = await kv.lease(TTL_S), await kv.lease(TTL_S)
        backlog = asyncio.ensure_future(asyncio.to_thread(make_backlog, site, 9))
        await asyncio.sleep(0.5)
        calls = [asyncio.ensure_future(asyncio.to_thread(revoke, site, revoked.id))]
        for number in range(100):
            calls.append(asyncio.ensure_future(kv.put(f"shop/{number}", "v", lease=kept)))
            calls.append(asyncio.ensure_future(kv.lease(60, renew=False)))
            await asyncio.sleep(0.01)

        await asyncio.gather(backlog, *calls)

        assert not kept.lost.is_set()
        assert len(await kept.keys()) == 100
        assert revoked.lost.is_set()


@pytest.mark.parametrize("login", [{}, {"user": "shop", "password": PASSWORD}], ids=["certificate", "password"])
def test_a_client_with_only_a_lease_fails_over_during_a_backlog(site, login, monkeypatch):
    monkeypatch.setattr(cluster_check, "STRANGERS_AFTER_S", WAIT_S)
    leader = site.cluster.wait_for_leader()
    follower = next(name for name in site.cluster.names if name != leader)
    endpoints = sorted(site.endpoints, key=lambda one: one != site.cluster.endpoint(follower))
    with (
        raftkv.connect(endpoints, timeout=WAIT_S, prefer_leader=False, **site.files("shop"), **login) as kv,
        kv.lease(TTL_S) as lease,
        ThreadPoolExecutor() as pool,
    ):
        backlog = pool.submit(make_backlog, site, 9)
        time.sleep(1.0)

        site.cluster.kill(follower)
        backlog.result()

        assert not lease.lost.is_set()


def test_the_locks_of_a_new_cluster_outlast_the_death_of_its_leader_during_a_backlog(site):
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        locks = []
        for first in range(3):
            endpoints = site.endpoints[first:] + site.endpoints[:first]
            kv = stack.enter_context(raftkv.connect(endpoints, timeout=WAIT_S, **site.files("shop")))
            locks.append(stack.enter_context(kv.lock(f"shop/lock/{first}", ttl=TTL_S)))
        leader = site.cluster.wait_for_leader()
        backlog = pool.submit(make_backlog, site, 9)
        time.sleep(1.0)

        site.cluster.kill(leader)
        backlog.result()

        assert [lock.lost.is_set() for lock in locks] == [False] * 3


def revoke(site, lease_id):
    with site.caller() as caller, suppress(Unavailable, DeadlineExceeded):
        caller.call(paths.LEASE_REVOKE, ID=lease_id)
