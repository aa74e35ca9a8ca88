"""Keys that expire whether their client still runs or not, on etcd and on raftkv."""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv
from raftkv.client import ttl_leases
from raftkv.client.ttl_leases import KEYS_MAX
from tests.client.test_lease import WAIT_S, revoke
from tests.support import wait_for

TTL_S = 3
"""Above the minimum TTL of servers."""


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


WRITES: dict[str, Callable[[Any, str], Any]] = {
    "put": lambda kv, key: kv.put(key, "1", ttl=TTL_S),
    "create": lambda kv, key: kv.create(key, "1", ttl=TTL_S),
    "put_many": lambda kv, key: kv.put_many({key: "1"}, ttl=TTL_S),
    "increment": lambda kv, key: kv.increment(key, ttl=TTL_S),
    "txn": lambda kv, key: kv.txn().then(kv.op.put(key, "1", ttl=TTL_S)).commit(),
    "a lease that is not renewed": lambda kv, key: kv.put(key, "1", lease=kv.lease(TTL_S, renew=False)),
}


@pytest.mark.long
@pytest.mark.parametrize("write", ["put", "create", "put_many", "txn"])
def test_a_write_whose_shared_lease_is_gone_at_its_deadline_has_timed_out(kv, name, write, monkeypatch):
    monkeypatch.setattr(ttl_leases.ExpiryLeases, "take_cached", lambda *_: 404)
    monkeypatch.setattr(ttl_leases.ExpiryLeases, "_attach", lambda *_: 404)
    monkeypatch.setattr(ttl_leases, "time", SimpleNamespace(monotonic=lambda: math.inf))

    with pytest.raises(raftkv.DeadlineExceeded, match="has ended before the write") as raised:
        WRITES[write](kv, name)

    assert (raised.value.outcome, name in kv) == (raftkv.Outcome.NOT_APPLIED, False)


@pytest.mark.long
@pytest.mark.parametrize("write", WRITES)
def test_a_key_with_a_ttl_expires_while_its_client_runs(kv: raftkv.Client, name: str, write: str) -> None:
    with kv.watch(name) as events:
        WRITES[write](kv, name)

        put, expired = (events.next(timeout=WAIT_S).events[0] for _ in range(2))

    assert (put.kind, expired.kind) == ("put", "delete")
    assert put.item.lease


@pytest.mark.long
def test_a_key_with_a_ttl_lives_at_least_that_long(kv: raftkv.Client, name: str) -> None:
    began = time.monotonic()
    kv.put(name, "1", ttl=TTL_S)

    wait_for(lambda: name not in kv, "it did not expire")

    assert time.monotonic() - began > 0.99 * TTL_S


@pytest.mark.long
def test_a_key_put_again_without_a_ttl_does_not_expire(kv: raftkv.Client, name: str) -> None:
    kv.put(name, "1", ttl=60)
    first = kv.get(name)
    kv.replace(name, "2", ttl=600)
    second = kv.get(name)
    kv.put(name, "3")
    third = kv.get(name)

    assert first is not None
    assert second is not None
    assert third is not None
    assert (third.lease, second.lease != first.lease) == (0, True)


KILLED = """
import os, sys, raftkv
raftkv.connect(sys.argv[1]).put(sys.argv[2], "1", ttl=int(sys.argv[3]))
os.kill(os.getpid(), 9)
"""


@pytest.mark.long
def test_a_key_with_a_ttl_expires_after_its_client_was_killed(kv: raftkv.Client, name: str) -> None:
    command = [sys.executable, "-c", KILLED, *kv.endpoints, name, str(TTL_S)]
    with kv.watch(name) as events:
        assert subprocess.run(command, timeout=60, check=False).returncode == -9

        assert [events.next(timeout=WAIT_S).events[0].kind for _ in range(2)] == ["put", "delete"]


@pytest.mark.long
def test_keys_with_similar_ttls_share_leases(kv: raftkv.Client, name: str) -> None:
    """With one lease each, a hundred thousand keys would need a hundred thousand leases."""
    before = len(kv.leases())
    for number in range(100):
        kv.put(f"{name}/{number}", "1", ttl=600 + number % 5)
    kv.put_many(((f"{name}/many/{number}", "1") for number in range(KEYS_MAX)), ttl=600)

    assert len(kv.leases()) - before < 10
    assert kv.count(prefix=f"{name}/") == KEYS_MAX + 100


@pytest.mark.long
async def test_tasks_that_put_keys_with_a_ttl_share_leases(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint, timeout=30) as kv:
        before = set(await kv.leases())
        await asyncio.gather(*(kv.put(f"{name}/{number}", "1", ttl=600) for number in range(KEYS_MAX + 1)))

        assert len(set(await kv.leases()) - before) == 2


@pytest.mark.long
async def test_the_next_shared_lease_exists_before_it_is_needed(endpoint: str, name: str) -> None:
    """Otherwise, all tasks that put keys with a TTL wait for a lease after every thousand keys."""
    async with raftkv.aio.connect(endpoint, timeout=30) as kv:
        before = set(await kv.leases())
        await asyncio.gather(*(kv.put(f"{name}/{number}", "1", ttl=600) for number in range(KEYS_MAX // 2)))

        async with asyncio.timeout(30):
            while len(set(await kv.leases()) - before) < 2:  # noqa: ASYNC110 - the client sends no event for this
                await asyncio.sleep(0.01)


@pytest.mark.long
def test_a_counter_keeps_the_ttl_of_its_creation(kv: raftkv.Client, name: str) -> None:
    kv.increment(name, ttl=600)
    first = kv.get(name)

    assert kv.increment(name, ttl=900) == 2

    second = kv.get(name)
    assert first is not None
    assert second is not None
    assert second.lease == first.lease


SHARING: dict[str, Callable[[raftkv.Client, str], object]] = {
    "put": lambda kv, key: kv.put(key, "1", ttl=600),
    "increment": lambda kv, key: kv.increment(key, ttl=600),
    "put_many": lambda kv, key: kv.put_many({key: "1"}, ttl=600),
}


@pytest.mark.long
@pytest.mark.parametrize("write", SHARING)
def test_a_put_with_a_ttl_succeeds_after_its_shared_lease_was_revoked(
    kv: raftkv.Client, endpoint: str, name: str, write: str
) -> None:
    SHARING[write](kv, f"{name}/before")
    item = kv.get(f"{name}/before")
    assert item is not None
    revoke(endpoint, item.lease)

    SHARING[write](kv, name)

    assert name in kv


@pytest.mark.parametrize("ttl", [0, -1, -0.5, "0", float("inf"), timedelta(milliseconds=-1)])
def test_a_ttl_of_a_key_must_be_positive(ttl: Any) -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match=r"^ttl is"):
        kv.put("k", "v", ttl=ttl)


@pytest.mark.long
async def test_a_key_cannot_have_both_a_ttl_and_a_lease() -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match="either a ttl or a lease"):
        kv.put("k", "v", ttl=3, lease=5)
    async with raftkv.aio.connect("127.0.0.1:1") as akv:
        with pytest.raises(raftkv.ConfigError, match="either a ttl or a lease"):
            await akv.put("k", "v", ttl=3, lease=5)


@pytest.mark.long
@pytest.mark.parametrize("ttl", [6000, 6000.0, timedelta(minutes=100)])
def test_the_ttl_of_a_key_can_be_read_replaced_and_removed(kv: raftkv.Client, name: str, ttl: Any) -> None:
    kv.put(name, "ann", ttl=600)
    assert 0 < (kv.time_to_live(name) or 0) <= 600

    assert kv.expire(name, ttl)
    assert 600 < (kv.time_to_live(name) or 0) <= 6000

    assert kv.expire(name, None)
    assert (kv.time_to_live(name), kv.require(name).text) == (None, "ann")


@pytest.mark.long
def test_a_missing_key_has_no_ttl_and_gets_none(kv: raftkv.Client, name: str) -> None:
    assert not kv.expire(name, 600)

    with pytest.raises(KeyError):
        kv.time_to_live(name)


@pytest.mark.long
def test_the_last_put_of_a_key_in_transact_decides_its_ttl(kv: raftkv.Client, endpoint: str, name: str) -> None:
    kv.put(name, "", ttl=600)
    revoke(endpoint, kv.require(name).lease)  # The client still has this lease in its cache.

    def write(attempt: Any) -> None:
        attempt.put(name, "ann", ttl=600)
        attempt.put(f"{name}-kept", "bob", ttl=600)
        attempt.put(f"{name}-kept", "bob")

    kv.transact(write)

    assert (bool(kv.time_to_live(name)), kv.time_to_live(f"{name}-kept")) == (True, None)


@pytest.mark.long
@pytest.mark.parametrize("branch", ["then", "otherwise"])
@pytest.mark.parametrize("has_counter", [False, True])
def test_only_the_puts_with_a_ttl_expire_in_any_part_of_a_transaction(kv, name, branch, has_counter):
    inner = kv.txn().when(kv[name].exists).then(kv.op.put(f"{name}/unused", "", ttl=60))
    inner.otherwise(kv.op.put(f"{name}/a", ""), kv.op.put(f"{name}/b", "", ttl="1h"))
    txn = kv.txn().when(kv[name].missing if branch == "then" else kv[name].exists)
    if has_counter:
        txn.then(kv.op.increment(f"{name}-count"))
    getattr(txn, branch)(kv.op.put(f"{name}/c", "", ttl="2h"), kv.op.txn(inner), kv.op.put(f"{name}/d", ""))

    assert txn.commit().succeeded == (branch == "then")

    hours = {item.key[-1:]: round((kv.time_to_live(item.key) or 0) / 3600) for item in kv.range(prefix=f"{name}/")}
    assert hours == {b"a": 0, b"b": 1, b"c": 2, b"d": 0}


@pytest.mark.long
def test_a_transaction_takes_its_shared_lease_at_each_commit(kv, endpoint, name):
    with kv.lease(600) as own:
        txn = kv.txn().then(kv.op.put(name, "", ttl="1d"), kv.op.put(f"{name}-own", "", lease=own))
        txn.commit()
        shared = kv.require(name).lease
        txn.commit()
        assert kv.require(name).lease == shared
        revoke(endpoint, shared)

        txn.commit()

        assert kv.require(name).lease not in (0, shared, own.id)
    with pytest.raises(raftkv.NotFound):
        txn.commit()


@pytest.mark.long
def test_a_periodic_run_can_write_a_key_with_a_ttl(kv, name):
    with kv.every(1, lambda run: run.done(kv.op.put(f"{name}-last", run.id, ttl="1h")), name=name):
        wait_for(lambda: f"{name}-last" in kv)

    assert kv.time_to_live(f"{name}-last") > 3000


@pytest.mark.parametrize("options", [{"ttl": 0}, {"ttl": 5, "lease": 7}])
def test_an_operation_rejects_a_wrong_ttl_at_once(options):
    with pytest.raises(raftkv.ConfigError, match="ttl"):
        raftkv.Operations().put("key", "value", **options)
