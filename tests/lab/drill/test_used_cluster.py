"""A drill of each zone of the production installation, beside an application that must lose nothing.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round. `production` runs three members with
TLS and users, called a *site*.
"""

import asyncio
import itertools
import os
import random
from contextlib import AsyncExitStack, suppress

import pytest

import raftkv.aio
from raftkv.lab.drill.demo import Reviver
from raftkv.lab.drill.options import ZONE_FAULTS
from tests.lab.drill.test_drill import LONG_OUTAGE_FLAGS, result_of
from tests.rigs.production import production
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.rotated, pytest.mark.alone]

IS_FULL_SIZE = bool(os.environ.get("FULL_SIZE"))
"""100 clients and the default --max-outage need two fast cores."""
CLIENTS = 100 if IS_FULL_SIZE else 20
LIMIT = () if IS_FULL_SIZE else LONG_OUTAGE_FLAGS
WORKERS = 5


class Shop:
    """Clients that each hold a lock and write keys. Some of them also add and run jobs."""

    def __init__(self, site):
        self.locks, self.written, self.jobs, self.writers, self.workers = [], set(), set(), [], []
        self.is_closing = asyncio.Event()
        self._site = site
        self._random = random.Random(1)

    async def add_client(self, number, stack):
        endpoints = self._random.sample(self._site.endpoints, len(self._site.endpoints))
        kv = await stack.enter_async_context(raftkv.aio.connect(endpoints, timeout=WAIT_S, **self._site.files("shop")))
        self.locks.append(await stack.enter_async_context(kv.lock(f"shop/lock/{number}", ttl=10)))
        self.writers.append(asyncio.create_task(self._write(kv, number)))
        stack.callback(self.writers[-1].cancel)
        if number < WORKERS:
            self.workers.append(asyncio.create_task(self._work(kv)))
            stack.callback(self.workers[-1].cancel)
        return kv

    async def _write(self, kv, number):
        for count in itertools.count():
            name = f"{number}/{count}"
            await kv.put(f"shop/written/{name}", name)
            self.written.add(name)
            if number < 4 * WORKERS:
                await kv.queue("shop/jobs").put(name)
                self.jobs.add(name)
            with suppress(TimeoutError):
                await asyncio.wait_for(self.is_closing.wait(), self._random.uniform(2, 8))
                return

    async def _work(self, kv):
        async for job in kv.queue("shop/jobs"):
            await asyncio.sleep(0.8)
            await job.done(kv.op.put(f"shop/done/{job.text}", job.text))


@pytest.fixture
def site(tmp_path, environment):
    flags = ["--voters=3", "--enable-drills"]
    with production(nodes=6, zones="abc", flags=flags, history=500 * CLIENTS, parent=tmp_path) as site:
        environment |= site.cluster.certificates.variables("RAFTKV_")
        with Reviver(site.cluster, after_s=10):
            yield site


@pytest.mark.parametrize("fault", ZONE_FAULTS)
async def test_a_drill_of_each_zone_costs_an_application_no_write_lock_or_job(site, run, fault):
    shop = Shop(site)
    async with AsyncExitStack() as stack:
        for number in range(CLIENTS):
            kv = await shop.add_client(number, stack)

        flags = "--endpoints", ",".join(site.endpoints), "--each-zone", "--fault", fault, "--json", *LIMIT
        found = result_of(await asyncio.to_thread(run, *flags))
        shop.is_closing.set()
        await asyncio.gather(*shop.writers)
        async with asyncio.timeout(WAIT_S):
            while await kv.queue("shop/jobs").count():  # noqa: ASYNC110
                await asyncio.sleep(0.2)

        assert [one["zone"] for one in found["rounds"]] == ["a", "b", "c"]
        assert sum(lock.is_held for lock in shop.locks) == await kv.count(prefix="shop/lock/") == CLIENTS
        assert {item.text async for item in kv.range(prefix="shop/written/")} == shop.written
        assert {item.text: item.version async for item in kv.range(prefix="shop/done/")} == dict.fromkeys(shop.jobs, 1)
        assert not [worker.exception() for worker in shop.workers if worker.done()]
