"""A watch gets every change that its client makes after the call of `watch`, or says that it has begun too late.

The fixture `endpoint` runs a test on raftkv and on etcd. `relays_to` puts TCP relays with adjustable faults before
servers.
"""

import asyncio
import threading
import uuid

import pytest

import raftkv
from raftkv.client.transport.engine import Engine
from tests.client.bad_network import relays_to
from tests.support import PROGRAM_S

pytestmark = pytest.mark.long

OUTAGE_S = 1.5
"""An election can take this long. Reads stop waiting for the beginning of a watch earlier."""


@pytest.fixture
def key():
    return uuid.uuid4().hex


@pytest.fixture
def network(endpoint):
    """A link that is cut."""
    with relays_to([endpoint.removeprefix("http://")]) as network:
        network.is_cut = True
        yield network


def test_a_watch_from_a_short_outage_gets_the_next_put_of_its_client(network, key):
    with raftkv.connect(network.endpoints, timeout=PROGRAM_S) as kv:
        threading.Timer(OUTAGE_S, setattr, (network, "is_cut", False)).start()
        watch = kv.watch(key)
        kv.put(key, "first")

        with watch:
            kv.put(key, "second")
            assert [event.text for event in watch.next()] == ["first"]


async def test_a_put_does_not_overtake_the_read_of_an_asyncio_watch_that_waits_for_a_leader(endpoint, key, monkeypatch):
    async with raftkv.aio.connect(endpoint, timeout=PROGRAM_S) as kv:
        with monkeypatch.context() as patch:
            submit, loop = Engine.submit, asyncio.get_running_loop()
            patch.setattr(Engine, "submit", lambda *words: loop.call_later(OUTAGE_S, submit, *words))
            watch = kv.watch(key)
        await kv.put(key, "first")

        async with watch:
            await kv.put(key, "second")
            assert [event.text for event in await watch.next()] == ["first"]


def test_a_watch_from_a_longer_outage_than_its_timeout_says_so(network, key):
    with raftkv.connect(network.endpoints, timeout=PROGRAM_S) as kv:
        watch = kv.watch(key, timeout=OUTAGE_S)
        network.is_cut = False
        kv.put(key, "missed")

        with pytest.raises(raftkv.DeadlineExceeded), watch:
            pass


async def test_an_asyncio_watch_from_a_longer_outage_than_its_timeout_says_so(network, key):
    async with raftkv.aio.connect(network.endpoints, timeout=PROGRAM_S) as kv:
        watch = kv.watch(key, timeout=OUTAGE_S)
        with pytest.raises(raftkv.DeadlineExceeded):
            await kv.get(key, timeout=OUTAGE_S + 0.5)
        network.is_cut = False
        await kv.put(key, "missed")

        with pytest.raises(raftkv.DeadlineExceeded):
            await watch.__aenter__()
        await watch.close()
