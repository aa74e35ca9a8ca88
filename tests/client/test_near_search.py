"""A client leaves a distant member for a near one, and otherwise stays. Here, the distance lies behind a TCP proxy.

docs/glossary.md explains *namespace*. `relays_to` puts TCP relays with adjustable faults before servers.
"""

import asyncio
import logging
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import raftkv
import raftkv.testing
from raftkv.client.threads import direct_line
from raftkv.client.transport import engine, leader_search, near_search
from raftkv.client.transport.near_search import ResponseTimes, nearest, steady_part_s
from tests.client.bad_network import relays_to
from tests.needs import missing
from tests.rigs.distant_zones import distant_zones, missing_for_zones
from tests.support import WAIT_S, eventually, wait_for

LONG_TIMEOUTS = {"timeout": WAIT_S, "limits": raftkv.Limits(stall_s=WAIT_S)}
DISTANCE_S = 0.06


@pytest.mark.parametrize(
    ("others_ms", "chosen"),
    [
        pytest.param([(3, 5), (1, 3)], 1, id="the nearest"),
        pytest.param([(1.2, 3), (1, 3)], 0, id="the first of a zone"),
        pytest.param([None, (3, 5)], 1, id="one that serves"),
        pytest.param([(1, 63)], 0, id="with a distant leader"),
        pytest.param([(1, 200), (3, 5)], 1, id="not one that lags"),
        pytest.param([(20, 22), (31, 33)], None, id="not a slightly nearer one"),
    ],
)
def test_the_choice_of_a_client_whose_member_is_30_ms_away(others_ms, chosen):
    others = [times and ResponseTimes(times[0] / 1000, times[1] / 1000) for times in others_ms]

    assert nearest(0.03, ResponseTimes(0.031, 0.062), others) == chosen


async def test_a_process_checks_few_connections_at_once_but_always_trusts_the_kernel(monkeypatch):
    class Link:
        def __init__(self, round_trip_s):
            self.round_trip_s = round_trip_s

    monkeypatch.setattr(near_search, "_checked", {})
    monkeypatch.setattr(near_search, "time_of", lambda *_: asyncio.sleep(0, result=0.001))
    links = [Link(round_trip_s) for round_trip_s in [0.0] * 5 + [0.03]]

    assert await asyncio.gather(*map(near_search._distance_s, links)) == [None] * 4 + [0.0, 0.03]
    assert await near_search._distance_s(links[4]) is None


def test_steady_response_times_show_a_distance_and_waits_in_a_queue_do_not():
    assert steady_part_s([0.031, 0.030, 0.090, 0.032, 0.031]) > 0.025
    assert steady_part_s([0.030, 0.055, 0.041, 0.090, 0.036]) < near_search.FAR_S


@pytest.fixture(scope="module")
def cluster():
    with raftkv.testing.cluster(3, flags=["--election-timeout=3000"]) as started:
        yield started


@pytest.fixture
def searches(monkeypatch, caplog):
    """The address of each search that has ended. Searches are frequent, and tolerate a busy host."""
    caplog.set_level(logging.INFO, "raftkv.client")
    pauses = {"PAUSE_S": 0.05, "FIRST_PAUSE_MAX_S": 0.05, "PAUSE_MAX_S": 0.2, "SAMPLE_PAUSE_S": 0.01}
    for name, value in {**pauses, "FAR_S": DISTANCE_S / 2, "SAMPLES": 3}.items():
        monkeypatch.setattr(near_search, name, value)
    monkeypatch.setattr(leader_search, "WRITES_BEFORE", 10**9)
    monkeypatch.setattr(engine, "MOVE_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.transport.pool.STAGGER_S", WAIT_S)
    monkeypatch.setattr("raftkv.client.watches.watch_pool.QUIET_S", 0.1)
    ended, run = [], near_search.NearSearch.run

    async def recorded(search, current, move):
        await run(search, current, move)
        ended.append(current.address)

    monkeypatch.setattr(near_search.NearSearch, "run", recorded)
    return ended


@pytest.fixture
def follower(cluster):
    return min(set(cluster.names) - {cluster.leader})


@pytest.fixture
def far(cluster, searches):
    with relays_to([cluster.endpoint(cluster.leader)]) as network:
        network.round_trip_s = DISTANCE_S
        yield network


@pytest.fixture
def near(cluster, follower):
    with relays_to([cluster.endpoint(follower)]) as network:
        yield network


def moves(caplog):
    return [message.split()[-1] for message in caplog.messages if message.startswith("moved to a nearer member")]


def read_until(kv, condition):
    def read():
        kv.get("k")
        return condition()

    wait_for(read)


def is_unused(network):
    count = network.byte_count
    time.sleep(0.5)
    return network.byte_count == count


@pytest.mark.long
@pytest.mark.usefixtures("transport")
def test_a_reader_with_a_namespace_leaves_a_distant_member(far, near, caplog):
    with raftkv.connect(far.endpoints + near.endpoints, namespace="shop/", **LONG_TIMEOUTS) as kv:
        read_until(kv, lambda: moves(caplog))

        assert kv.status().member_id == kv.status(near.endpoints[0]).member_id


@pytest.mark.long
async def test_a_client_that_is_never_idle_moves_nearer_and_applies_each_write_once(far, near, caplog):
    key, numbers = uuid.uuid4().hex, []

    async def count():
        while not moves(caplog):
            numbers.append(number := await kv.increment(key))
            assert int((await kv.get(key, serializable=True)).text) >= number

    async with raftkv.aio.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS) as kv, asyncio.timeout(WAIT_S):
        await asyncio.gather(*(count() for _ in range(8)))

    assert sorted(numbers) == list(range(1, len(numbers) + 1))


@pytest.mark.long
def test_a_move_waits_for_a_read_on_the_direct_line(far, near, caplog, monkeypatch):
    """The distant member could otherwise execute it later, and return a revision that the near one lacks."""
    is_reading, is_searching, moved_meanwhile = threading.Event(), threading.Event(), []
    read, open_batches = direct_line._read, near_search.open_batches

    async def wait_for_a_read(connection):
        is_searching.set()
        await eventually(is_reading.is_set)
        await open_batches(connection)

    def slow_read(*arguments):
        if is_searching.is_set() and not is_reading.is_set():
            is_reading.set()
            time.sleep(1.0)
            moved_meanwhile.extend(moves(caplog))
        return read(*arguments)

    monkeypatch.setattr(near_search, "open_batches", wait_for_a_read)
    for name, value in {"_read": slow_read, "CALLS_BEFORE": 0, "OPEN_S": 3.0}.items():
        monkeypatch.setattr(direct_line, name, value)
    with raftkv.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS) as kv:
        read_until(kv, lambda: moves(caplog))

    assert not moved_meanwhile


@pytest.mark.long
def test_watches_waiters_and_renewals_leave_a_distant_member_and_miss_nothing(cluster, far, near, caplog):
    key = uuid.uuid4().hex

    def wait_for_lock():
        with kv.lock(f"lock/{key}", ttl=WAIT_S):
            return True

    with ExitStack() as stack:
        threads, other = stack.enter_context(ThreadPoolExecutor(1)), stack.enter_context(cluster.connect())
        kv = stack.enter_context(raftkv.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS))
        stack.enter_context(kv.lease(ttl=3))  # Its renewals are the only regular calls.
        watch = stack.enter_context(kv.watch(key, revision=other.put("k", "").revision))
        with other.lock(f"lock/{key}"):
            waiting = threads.submit(wait_for_lock)
            wait_for(lambda: other.increment(key) and len(moves(caplog)) == 2)
            wait_for(lambda: other.increment(key) and is_unused(far))
        last = other.increment(key)

        assert [int(next(watch).events[0].text) for _ in range(last)] == list(range(1, last + 1))
        assert waiting.result(WAIT_S)


@pytest.mark.long
def test_a_quiet_watch_from_before_a_compaction_moves_nearer_and_continues(cluster, far, near, caplog):
    key, near.new_connections = uuid.uuid4().hex, "refused"
    with cluster.connect() as other, raftkv.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS) as kv:
        watch = kv.watch(key, revision=other.put(key, "first").revision)
        next(watch)
        other.put("k", "")
        other.compact(other.put("k", "").revision)
        near.new_connections = "served"
        wait_for(lambda: moves(caplog))
        wait_for(lambda: is_unused(far))

        other.put(key, "second")

        assert next(watch).events[0].text == "second"


@pytest.mark.long
def test_a_client_of_a_near_member_opens_no_other_connection(far, near, searches):
    with raftkv.connect(near.endpoints + far.endpoints, **LONG_TIMEOUTS) as kv, kv.watch("k"):
        read_until(kv, lambda: len(searches) >= 2)

    assert not far.accepted_at


@pytest.mark.long
async def test_a_busy_event_loop_does_not_look_like_a_distance(far, near, searches):
    async def compute():
        while not searches:
            time.sleep(DISTANCE_S / 2)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with raftkv.aio.connect(near.endpoints + far.endpoints, **LONG_TIMEOUTS) as kv:
        await kv.get("k")
        computing = asyncio.create_task(compute())
        while not searches:
            await kv.get("k")
        await computing

    assert not far.accepted_at


@pytest.mark.long
def test_a_client_without_a_preference_stays_at_a_distant_member(far, near, searches):
    with raftkv.connect(far.endpoints + near.endpoints, prefer_leader=False, **LONG_TIMEOUTS) as kv, kv.watch("k"):
        for _ in range(25):
            kv.get("k")

    assert not searches
    assert not near.accepted_at


@pytest.mark.long
@pytest.mark.parametrize("kind", ["as distant", "a proxy without a server", "of another cluster"])
def test_a_client_does_not_move_to_an_endpoint_that_is(kind, far, near, open_node, caplog):
    if kind == "as distant":
        near.round_trip_s = DISTANCE_S
    elif kind == "of another cluster":
        near.servers = [open_node]
    else:
        near.new_connections = "preface-only"
    with raftkv.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS) as kv:
        read_until(kv, lambda: len(near.accepted_at) >= 2)

    assert not moves(caplog)


@pytest.mark.long
def test_a_near_member_that_is_cut_off_attracts_a_client_only_when_it_has_caught_up(
    cluster, follower, far, near, caplog
):
    key = uuid.uuid4().hex
    cluster.partition(follower)
    with raftkv.connect(far.endpoints + near.endpoints, **LONG_TIMEOUTS) as kv:
        try:
            kv.put(key, "new")
            read_until(kv, lambda: len(near.accepted_at) >= 2)
            assert not moves(caplog)
        finally:
            cluster.heal()

        wait_for(lambda: kv.get(key, serializable=True).text and moves(caplog))
        assert kv.get(key, serializable=True).text == "new"


@pytest.mark.long
@pytest.mark.usefixtures("searches")
def test_a_reader_returns_from_a_distant_zone_after_its_near_member_does(tmp_path, caplog, monkeypatch):
    """Only the kernel shows this distance, as for a process that is always busy."""
    if lacking := missing_for_zones():
        missing(f"zones need {lacking}")
    monkeypatch.setattr(near_search, "steady_part_s", lambda _: 0.0)
    with distant_zones({"ab": 1000 * DISTANCE_S}, "a1 b1 b2", tmp_path) as zones, zones.inside("a"):
        zones.start()
        with raftkv.connect(zones.endpoints("b1 b2 a1"), namespace="shop/", **LONG_TIMEOUTS) as kv:
            read_until(kv, lambda: moves(caplog))
            zones.members["a1"].kill()
            kv.get("k")
            zones.start()
            read_until(kv, lambda: len(moves(caplog)) == 2)

        assert moves(caplog) == zones.endpoints("a1 a1")
