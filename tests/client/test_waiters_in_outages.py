"""Waiters outlast an outage that is longer than their TTL, and former holders remove their keys after it.

A lease is *lent* if the program has passed it to the lock. `relays_to` puts TCP relays with adjustable faults before
servers.
"""

import asyncio
import threading
from contextlib import ExitStack, suppress

import pytest

import raftkv
import raftkv.aio
from raftkv.client.coordination import lease_calls
from raftkv.client.threads.forwarding import finished
from raftkv.testing import cluster
from tests.client.bad_network import relays_to
from tests.support import PROGRAM_S, wait_for

pytestmark = pytest.mark.long

TTL_S = 2


@pytest.fixture(scope="module")
def kv():
    with cluster(1) as one, raftkv.connect(one.endpoints, timeout=PROGRAM_S) as client:
        yield client


async def until(condition):
    await asyncio.to_thread(wait_for, condition)


async def enter(block):
    async with block:
        return True


async def test_waiters_outlast_an_outage_unless_their_time_or_their_lent_lease_ends(kv):
    with relays_to(kv.endpoints) as network, raftkv.connect(network.endpoints) as threads, ExitStack() as held:
        async with raftkv.aio.connect(network.endpoints) as akv:
            for name in "abcd":
                held.enter_context(kv.lock(f"wait/{name}", ttl=600))
            patient = asyncio.gather(
                enter(akv.lock("wait/a", ttl=TTL_S)),
                enter(akv.semaphore("wait/b", 1, ttl=TTL_S)),
                akv.election("wait/c", ttl=TTL_S).campaign("me"),
                asyncio.to_thread(threads.lock("wait/d", ttl=TTL_S).acquire),
            )
            lent = asyncio.create_task(enter(akv.lock("wait/a", lease=await akv.lease(TTL_S))))
            timed = asyncio.create_task(akv.lock("wait/a", ttl=TTL_S).acquire(True, timeout=2 * TTL_S))
            await until(lambda: kv.count(prefix="wait/") == 10)
            await asyncio.gather(akv.put("responses", "have arrived"), asyncio.to_thread(threads.put, "these", "too"))

            network.is_cut = True
            with pytest.raises(raftkv.LeaseLost):
                await lent
            assert await timed is False
            await until(lambda: kv.count(prefix="wait/") == 4)
            network.is_cut = False

            await until(lambda: kv.count(prefix="wait/") == 8 or patient.done())
            assert not patient.done()
            held.close()
            assert await patient == [True, True, None, True]


def test_a_leader_revokes_its_lost_lease_after_the_outage_but_not_before_its_block_ends(kv):
    """The test renews both leases, as if the store had been down and had counted no time."""

    def renew_and_count(name):
        for lease in leases:
            with suppress(raftkv.NotFound):
                finished(kv._sender.send(lease_calls.keep_alive(lease), None))
        return kv.count(prefix=f"{name}/")

    def lead():
        with suppress(raftkv.LeaseLost), cut_off.leading("ended", ttl=TTL_S) as term:
            leases.append(kv.require(term.key).lease)
            network.new_connections = "refused"
            network.break_connections()
            term.lost.wait(PROGRAM_S)

    with relays_to(kv.endpoints) as network, raftkv.connect(network.endpoints, timeout=1) as cut_off:
        with suppress(raftkv.LeaseLost), cut_off.leading("open", ttl=TTL_S) as term:
            leases = [kv.require(term.key).lease]
            leader = threading.Thread(target=lead)
            leader.start()
            wait_for(lambda: renew_and_count("open") and not leader.is_alive(), "the end of the block")
            assert (renew_and_count("ended"), term.lost.is_set()) == (1, True)

            network.new_connections = "served"

            wait_for(lambda: not renew_and_count("ended"), "the revocation")
            assert renew_and_count("open") == 1
        wait_for(lambda: not renew_and_count("open"), "the revocation after the block")
