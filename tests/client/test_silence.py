"""A client leaves a silent server, for any number of endpoints and any timeout, and keeps a slow one.

A server is *silent* if calls have waited for `Limits.stall_s` without any data. `warm` repeats a put until the
blocking client sends it on the calling thread, as a *direct* call. docs/glossary.md explains *session*. `store` is a
`FakeStore`, a gRPC server in this process, whose calls wait while its event `may_proceed` is cleared.
"""

import asyncio
import itertools
from contextlib import suppress

import pytest

import raftkv
import raftkv.testing
from raftkv import Limits
from raftkv.client.threads import direct_line
from raftkv.client.transport.silence import SLOW_MEMORY_S, Silence
from raftkv.errors import TIMED_OUT, Code
from tests.client.balancer import load_balancer
from tests.client.fakes import failure
from tests.client.test_direct_line import warm
from tests.support import WAIT_S


@pytest.fixture
def long_stall_for_single_endpoint():
    """These tests use the real limits."""


def wait_s(silence, now, *, timeout=40, **more):
    return pytest.approx(silence.leave_at(sent_at=now, deadline=now + timeout, received_at=0, **more) - now)


def test_the_waits_of_calls_that_gave_up_add_up_without_overlaps_and_pauses():
    silence = Silence(0.5, 3)
    for sent_at in (1, 1.1, 60):
        silence.timed_out(sent_at, sent_at + 0.15)

    assert wait_s(silence, 100) == 0.1
    silence.answered(100, 100.01)
    assert wait_s(silence, 101) == 0.5


def test_a_slow_response_extends_the_wait_for_a_while_up_to_half_of_the_timeout():
    silence = Silence(0.5, 1)
    silence.answered(1, 3)

    assert [wait_s(silence, 3), wait_s(silence, 3, timeout=2), wait_s(silence, 3 + SLOW_MEMORY_S)] == [4, 1, 0.5]
    for _ in range(10):
        silence.answered(3, 3.001)
    assert wait_s(silence, 4) == 0.501


def test_a_slow_link_extends_the_wait_however_rare_the_calls_are():
    silence = Silence(0.5, 3)
    silence.connected(1.6)
    assert wait_s(silence, 1) == 2.1

    silence.answered(1, 1.8)
    assert wait_s(silence, 1000) == 1.3


def test_responses_just_within_the_wait_extend_it_also_at_the_leader():
    silence = Silence(0.5, 3)
    silence.moved_to_leader()

    silence.answered(1, 1.25)

    assert wait_s(silence, 2) == 0.5


def test_short_timeouts_reconnect_less_often_once_all_endpoints_were_silent():
    silence, waits = Silence(0.5, 2), []
    for now in range(1, 6):
        silence.timed_out(now, now + 0.4)
        silence.timed_out(now + 0.4, now + 0.8)
        waits.append(wait_s(silence, now + 0.8))
        silence.left()

    assert waits == [-0.3, -0.3, 0.2, 0.2, 0.5]


def test_a_large_request_gets_time_to_travel_but_only_half_of_its_timeout_with_several_endpoints():
    assert [wait_s(Silence(0.5, count), 1, size=10**6, timeout=6) for count in (1, 3)] == [10.5, 3.5]


def test_many_small_requests_do_not_keep_a_client_at_one_of_several_endpoints():
    assert [Silence(0.5, count).upload_bytes([100] * 2000 + [50_000]) for count in (1, 3)] == [250_000, 50_000]


def test_a_client_that_has_moved_to_the_leader_waits_for_one_election_timeout():
    silence = Silence(0.5, 3)
    silence.moved_to_leader()

    assert wait_s(silence, 1) == 0.3
    silence.left()
    assert wait_s(silence, 2) == 0.5


@pytest.mark.long
async def test_a_slow_login_at_a_single_endpoint_is_not_repeated(store, monkeypatch):
    monkeypatch.setattr("raftkv.client.transport.silence.LOGIN_S", WAIT_S)
    store.login_s = 0.3
    async with raftkv.aio.connect(store.address, user="ann", password="x", limits=Limits(stall_s=0.05)) as kv:
        await kv.get("k", timeout=WAIT_S)

    assert store.logins == 1


@pytest.mark.long
def test_a_revocation_at_a_paused_server_stays_unknown_although_its_last_attempt_was_never_sent():
    with raftkv.testing.cluster(1) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        lease = kv.lease(600)
        cluster.pause("n1")
        with pytest.raises(raftkv.DeadlineExceeded) as caught:
            lease.revoke(timeout=3)
        cluster.resume("n1")

    assert caught.value.outcome is raftkv.Outcome.UNKNOWN


@pytest.mark.long
@pytest.mark.parametrize("is_direct", [False, True], ids=["engine", "direct line"])
async def test_a_write_leaves_a_silent_server_behind_one_address(new_store, monkeypatch, is_direct):
    monkeypatch.setattr(direct_line, "CALLS_AFTER_FAILURE", 0)
    memory = {}
    silent, other = await new_store(sessions=memory), await new_store(sessions=memory)
    async with load_balancer(lambda: (silent if silent.may_proceed.is_set() else other).address) as address:
        with raftkv.connect(address, timeout=WAIT_S) as kv:
            await asyncio.to_thread(warm if is_direct else lambda kv: kv.put("warm", ""), kv)
            silent.may_proceed.clear()

            await asyncio.to_thread(kv.put, "k", "v")

    assert other.applied == [b"k"]


@pytest.mark.long
@pytest.mark.usefixtures("transport")
@pytest.mark.parametrize("reports_timeouts", [False, True])
async def test_calls_with_a_short_timeout_leave_a_silent_server(new_store, reports_timeouts):
    stores = [await new_store(), await new_store()]
    async with raftkv.aio.connect([store.address for store in stores], timeout=WAIT_S) as kv:
        await kv.get("warm")
        other, silent = sorted(stores, key=lambda store: store.batches)
        silent.on_batch = lambda *_: asyncio.sleep(0.27 if reports_timeouts else WAIT_S)
        silent.on_command = lambda _: failure(Code.DEADLINE_EXCEEDED, TIMED_OUT, not_applied=True)

        async with asyncio.timeout(WAIT_S):
            while not other.batches:
                with suppress(raftkv.DeadlineExceeded):
                    await kv.get("k", timeout=0.3)

    assert len(silent.batches) <= 4


@pytest.mark.long
async def test_a_slow_store_does_not_get_a_connection_for_each_call(store):
    store.on_batch = lambda *_: asyncio.sleep(0.2)
    async with raftkv.aio.connect(store.address, timeout=WAIT_S, limits=Limits(stall_s=0.1)) as kv:
        for _ in range(10):
            await kv.get("k")

    assert store.streams <= 6


@pytest.mark.long
async def test_leases_watches_and_connecting_leave_a_paused_member_behind_one_address(monkeypatch):
    for other_way_out in (
        "coordination.loop_tasks.ATTEMPT_MAX_S",
        "watches.watch_pool.LIFE_S",
        "transport.channel.ASK_AFTER_S",
    ):
        monkeypatch.setattr(f"raftkv.client.{other_way_out}", 1000)
    limits = Limits(connect_timeout_s=1000)
    with raftkv.testing.cluster(3, links=False) as cluster:
        paused, other, _ = sorted(cluster.names, key=cluster.leader.__eq__)
        names = itertools.repeat(paused)
        async with (
            load_balancer(lambda: cluster.endpoint(next(names))) as address,
            raftkv.aio.connect(address, timeout=1000, limits=limits) as kv,
            kv.watch("k") as watch,
        ):
            await kv.put("warm", "")
            cluster.pause(paused)
            names = itertools.chain([paused], itertools.repeat(other))

            async with asyncio.timeout(WAIT_S), kv.lease(60) as lease:
                written = await kv.put("k", "v", lease=lease)
                assert (await watch.next()).revision == written.revision
        cluster.resume(paused)


@pytest.mark.long
async def test_a_quiet_watch_from_before_a_compaction_survives_a_pause_of_its_server(monkeypatch):
    monkeypatch.setattr("raftkv.client.watches.watch_pool.LIFE_S", WAIT_S)
    with raftkv.testing.cluster(1) as cluster:
        async with cluster.connect_async(timeout=WAIT_S) as kv, kv.watch("quiet") as watch:
            await kv.put("other", 1)
            await kv.compact((await kv.put("other", 2)).revision)
            cluster.pause("n1")
            counting = asyncio.create_task(kv.increment("count"))
            await asyncio.wait([counting], timeout=2)  # Long enough for calls and watches to doubt the server.
            cluster.resume("n1")

            assert (await counting, await kv.increment("count")) == (1, 2)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.5)
            written = await kv.put("quiet", "v")
            assert (await watch.next(timeout=WAIT_S)).revision == written.revision
