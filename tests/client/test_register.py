"""Service discovery: keys that stay present, and the age of a mirror.

docs/glossary.md explains *mirror*. The fixture `endpoint` runs a test on raftkv and on etcd.
"""

from __future__ import annotations

import time
import uuid
from contextlib import ExitStack

import pytest

import raftkv
import raftkv.testing
from raftkv.client import calls
from raftkv.client.coordination import lease_calls, leasing
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def key():
    return uuid.uuid4().hex


async def test_a_key_is_registered_while_its_asyncio_block_runs(endpoint, key):
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        async with kv.register(key, raftkv.Json({"port": 80}), ttl=600):
            item = await kv.require(key)

        assert item.json() == {"port": 80}
        assert not await kv.exists(key)
        assert item.lease not in await kv.leases()


@pytest.mark.parametrize("loss", ["key", "lease"])
def test_a_lost_registration_returns_and_logs_both_events(kv, key, caplog, loss):
    with kv.register(key, "here", ttl=600):
        if loss == "key":
            kv.delete(key)
        else:
            kv._sender.runner.perform(lease_calls.revoke(kv.require(key).lease), WAIT_S)

        wait_for(lambda: "is registered again" in caplog.text)
        assert "is lost" in caplog.text
        assert kv.require(key).text == "here"
    assert key not in kv


def test_a_registration_begins_although_its_first_lease_expires_before_the_put(kv, key, monkeypatch):
    put, expired = calls.put, iter([404])
    monkeypatch.setattr(calls, "put", lambda *words, lease: put(*words, lease=next(expired, lease)))

    with kv.register(key, "here", ttl=600):
        assert (kv.require(key).text, list(expired)) == ("here", [])
    assert key not in kv


def test_the_second_lease_of_a_registration_gets_only_the_rest_of_the_timeout(kv, key, monkeypatch):
    put, expired = calls.put, iter([404])
    monkeypatch.setattr(calls, "put", lambda *words, lease: put(*words, lease=next(expired, lease)))
    grant, timeouts = leasing.grant, []
    monkeypatch.setattr(leasing, "grant", lambda *words: timeouts.append(words[-1]) or grant(*words))

    with kv.register(key, "here", ttl=600, timeout=WAIT_S):
        first, second = timeouts

    assert 0 < second < first <= WAIT_S


def test_the_end_of_a_registration_leaves_the_key_of_its_successor(kv, key):
    with ExitStack() as successor:
        with kv.register(key, "old", ttl=600):
            successor.enter_context(kv.register(key, "new", ttl=600))

        assert (kv.require(key).text, kv.require(key).version) == ("new", 2)


def test_a_replaced_registration_returns_only_after_its_successor(kv, key, caplog):
    with kv.register(key, "old", ttl=600):
        with kv.register(key, "new", ttl=600):
            wait_for(lambda: "has replaced the key" in caplog.text)
            assert kv.require(key).text == "new"

        wait_for(lambda: key in kv)
        assert kv.require(key).text == "old"


async def test_an_update_keeps_the_lease_and_needs_a_running_block(endpoint, key):
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        async with kv.register(key, "here", ttl=600) as registration:
            before = await kv.require(key)
            await registration.update("draining")
            after = await kv.require(key)

        assert (after.text, after.lease) == ("draining", before.lease)
        with pytest.raises(RuntimeError, match="within its block"):
            await registration.update("gone")
        assert not await kv.exists(key)


def test_an_update_leaves_a_successor_alone_and_appears_after_it(kv, key):
    with kv.register(key, "old", ttl=600) as registration:
        with kv.register(key, "new", ttl=600):
            registration.update("draining")
            assert kv.require(key).text == "new"

        wait_for(lambda: key in kv)
        assert kv.require(key).text == "draining"


def test_a_plain_put_of_a_registered_key_stays_and_the_warning_names_update(kv, key, caplog):
    with kv.register(key, "here", ttl=600):
        kv.put(key, "mine")
        wait_for(lambda: "change its value with update()" in caplog.text)

    assert kv.require(key).text == "mine"


def test_a_registration_rejects_a_wrong_ttl_and_a_second_block(kv, key):
    with pytest.raises(raftkv.ConfigError, match="ttl is 0"):
        kv.register(key, "", ttl=0)
    registration = kv.register(key, "", ttl=600)
    with registration:
        with pytest.raises(RuntimeError, match="one block"), registration:
            pass
        assert key in kv


def test_an_idle_mirror_stays_young(kv, key):
    with kv.mirror(key) as mirror:
        began = time.monotonic()

        wait_for(lambda: time.monotonic() - mirror.age > began + 0.9)


def test_registrations_and_mirrors_recover_from_an_outage_longer_than_the_ttl(caplog):
    with raftkv.testing.cluster(1) as c, c.connect() as kv, ExitStack() as blocks:
        for number in range(10):
            blocks.enter_context(kv.register(f"running/{number}", "", ttl=2))
        lease, running = blocks.enter_context(kv.lease(2)), kv.mirror("running/")
        old = set(kv.leases())

        c.kill("n1")
        wait_for(lambda: running.age > 2.5)
        c.start("n1")

        wait_for(lambda: old.isdisjoint(kv.leases()) and len(running) == 10 and running.age < 2)
        assert f"lease {lease.id:016x} is lost" in caplog.text
