"""A client that writes often moves to the leader, between its calls.

`relays_to` puts TCP relays with adjustable faults before servers.
"""

import asyncio
import itertools
import logging
import pickle
import uuid

import pytest

import raftkv
import raftkv.testing
from raftkv.client.transport import engine, leader_search
from raftkv.lab.cluster.ports import port_of
from tests.client.bad_network import relays_to
from tests.rigs import delay
from tests.support import WAIT_S, free_port, wait_for

LONG_TIMEOUTS = {"timeout": WAIT_S, "limits": raftkv.Limits(stall_s=WAIT_S)}


@pytest.fixture(scope="module")
def cluster():
    with raftkv.testing.cluster(3, links=False, flags=["--election-timeout=3000"]) as started:
        yield started


@pytest.fixture
def endpoints(cluster, monkeypatch, caplog):
    """The leader is the last. Searches are frequent, and tolerate a busy host."""
    caplog.set_level(logging.INFO, "raftkv.client")
    for name, value in {"WRITES_BEFORE": 2, "PAUSE_S": 0.01, "NEAR_S": 0.02, "BUSY_S": WAIT_S}.items():
        monkeypatch.setattr(leader_search, name, value)
    monkeypatch.setattr(engine, "MOVE_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.transport.pool.STAGGER_S", WAIT_S)
    return [cluster.endpoint(name) for name in sorted(cluster.names, key=cluster.leader.__eq__)]


def moves(caplog):
    return [message.split()[-1] for message in caplog.messages if message.startswith("moved to the leader")]


@pytest.mark.long
@pytest.mark.usefixtures("transport")
def test_a_blocking_writer_follows_the_leader_and_reads_its_writes(endpoints, caplog):
    key, numbers = uuid.uuid4().hex, itertools.count(1)

    def count():
        for _ in range(20):
            assert kv.increment(key) == next(numbers) == int(kv.get(key, serializable=True).text)
        return moves(caplog)

    with raftkv.connect([endpoints[0], f"127.0.0.1:{free_port()}", *endpoints[1:]], **LONG_TIMEOUTS) as kv:
        wait_for(count, "the client moves")
        kv.move_leader(kv.status(endpoints[1]).member_id, endpoint=endpoints[2])
        wait_for(lambda: len(count()) > 1, "the client moves again")

        assert count() == [endpoints[2], endpoints[1]]


@pytest.mark.long
async def test_a_client_that_is_never_idle_moves_and_applies_each_write_once(endpoints, caplog):
    key, numbers = uuid.uuid4().hex, []

    async def count():
        while not moves(caplog):
            numbers.append(await kv.increment(key))

    async with raftkv.aio.connect(endpoints, **LONG_TIMEOUTS) as kv, asyncio.timeout(WAIT_S):
        await asyncio.gather(*(count() for _ in range(8)))

    assert sorted(numbers) == list(range(1, len(numbers) + 1))


@pytest.mark.long
@pytest.mark.parametrize("reason", ["argument", "only reads", "leader is not listed", "busy"])
def test_a_client_stays_at_a_follower(endpoints, reason, monkeypatch):
    if reason == "busy":
        monkeypatch.setattr(leader_search, "BUSY_S", 0)
    listed = endpoints[:2] if reason == "leader is not listed" else endpoints
    with raftkv.connect(listed, prefer_leader=reason != "argument", **LONG_TIMEOUTS) as kv:
        for _ in range(60):
            kv.get("k") if reason == "only reads" else kv.put("k", "v")

        assert kv.status().member_id == kv.status(endpoints[0]).member_id


@pytest.mark.long
def test_a_client_does_not_move_to_a_distant_leader(endpoints, caplog, monkeypatch):
    verdicts, is_as_near = [], leader_search._is_as_near

    async def recorded(*connections):
        verdicts.append(await is_as_near(*connections))
        return verdicts[-1]

    monkeypatch.setattr(leader_search, "_is_as_near", recorded)
    with (
        delay.listeners(1) as (far,),
        delay.relaying({far: int(endpoints[2].split(":")[1])}, 0.1),
        raftkv.connect([endpoints[0], f"127.0.0.1:{port_of(far)}"], **LONG_TIMEOUTS) as kv,
    ):
        wait_for(lambda: kv.put("k", "v") and len(verdicts) > 1, "two searches")

    assert not moves(caplog)


@pytest.mark.long
def test_a_search_without_a_result_does_not_delay_the_search_after_a_failover(endpoints, caplog, monkeypatch):
    verdicts = []

    async def only_the_second_time(*_):
        verdicts.append(bool(verdicts))
        return verdicts[-1]

    monkeypatch.setattr(leader_search, "_is_as_near", only_the_second_time)
    monkeypatch.setattr(leader_search, "PAUSE_S", leader_search.PAUSE_MAX_S)
    with relays_to(endpoints[:1]) as first, raftkv.connect(first.endpoints + endpoints[1:], **LONG_TIMEOUTS) as kv:
        wait_for(lambda: kv.put("k", "v") and verdicts, "the first search")
        first.break_connections()
        wait_for(lambda: kv.put("k", "v") and moves(caplog), "the client moves")

    assert moves(caplog) == endpoints[2:]


@pytest.mark.parametrize("prefers", [False, True])
def test_a_pickled_client_keeps_its_preference(prefers):
    with raftkv.connect("127.0.0.1:1", prefer_leader=prefers) as kv, pickle.loads(pickle.dumps(kv)) as copy:
        assert copy._sender.access.prefer_leader is prefers


def test_the_preference_must_be_a_boolean():
    with pytest.raises(raftkv.ConfigError, match="allowed: True or False"):
        raftkv.connect("127.0.0.1:1", prefer_leader="no")
