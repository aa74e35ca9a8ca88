"""Large events within the memory budget: watchers share them, wait for them, or end, but never skip one.

A watcher *starves* while it waits for memory. A `Driver` plays the threads and clients around the *hub*, which has all
watches of a node.
"""

from __future__ import annotations

import random

import pytest

from raftkv.state.mvcc.store import Store
from raftkv.state.watch import WatchLimits
from raftkv.state.watch.hub import OVERSIZED_ROUNDS_MAX
from raftkv.system import memory_budget
from raftkv.system.memory_budget import MemoryBudget, Room, Use
from tests.state.watch.support import Driver

VALUE = bytes(50_000)
SIZE_BYTES = 20 * len(VALUE)


def limited(store: Store) -> Driver:
    return Driver(store, WatchLimits(slice_bytes=2 * len(VALUE)), MemoryBudget(lambda _: Room(0, SIZE_BYTES)))


def settle(driver: Driver, *clients: object) -> None:
    driver.settle(*clients)
    for _ in range(100):
        if driver.hub.is_starving:
            driver.hub.resume_starving()
            driver.settle(*clients)


def test_watchers_that_do_not_read_share_the_memory_of_an_event(store: Store) -> None:
    driver = limited(store)
    clients = [driver.open() for _ in range(100)]
    for client in clients:
        driver.create(client, b"k")

    driver.put(b"k", value=VALUE)
    driver.run()

    assert len(VALUE) < driver.memory.used_bytes < 2 * len(VALUE)
    driver.settle(*clients[1:])
    assert driver.memory.used_bytes > len(VALUE)
    driver.settle(*clients)
    assert driver.memory.used_bytes == 0


@pytest.mark.parametrize("is_live", [True, False])
def test_a_revision_that_can_never_fit_ends_only_the_watch_that_needs_it(store: Store, is_live: bool) -> None:
    driver = limited(store)
    for number in range(30):
        driver.put(b"k%02d" % number, value=VALUE)
    driver.run()
    client, start = driver.open(), store.revision + 1
    if not is_live:
        driver.delete_range(b"k", b"l")
        driver.run()
    driver.create(client, b"k", b"l", start, prev_kv=True)
    driver.create(client, b"k", b"l", start)
    driver.create(client, b"k", b"k10", start, prev_kv=True)

    driver.delete_range(b"k", b"l")
    settle(driver, client)

    (ended,) = (one for one in client.read if one.canceled)
    assert (ended.watch_id, ended.header.revision, ended.compact_revision) == (0, start - 1, start + 1)
    assert f"too many changes in revision {start}" in ended.cancel_reason
    assert [len(client.events(watch_id)) for watch_id in range(3)] == [0, 30, 10]
    assert driver.memory.used_bytes == 0


def test_a_watcher_outlasts_a_moment_in_which_the_budget_is_too_small(store: Store, monkeypatch) -> None:
    monkeypatch.setattr(memory_budget, "MEASURE_S", 0.0)
    sizes = [len(VALUE)]
    driver = Driver(store, WatchLimits(), MemoryBudget(lambda _: Room(0, sizes[-1])))
    client = driver.open()
    driver.create(client, b"k")
    driver.put(b"k", value=VALUE)
    for _ in range(OVERSIZED_ROUNDS_MAX):
        driver.settle(client)
        driver.hub.resume_starving()
    assert driver.hub.is_starving

    sizes.append(SIZE_BYTES)
    settle(driver, client)

    assert client.events(0) == [(2, b"k", True)]
    assert not any(one.canceled for one in client.read)


def test_a_watcher_waits_for_memory_while_small_events_pass(store: Store) -> None:
    driver = limited(store)
    client = driver.open()
    driver.create(client, b"large")
    driver.create(client, b"small")

    with driver.memory.reservation(Use.RESPONSES) as others:
        others.add(SIZE_BYTES)
        driver.put(b"large", value=VALUE)
        driver.put(b"large")
        driver.put(b"small")
        settle(driver, client)
        assert (client.events(0), client.events(1)) == ([], [(4, b"small", True)])
    settle(driver, client)

    assert client.events(0) == [(2, b"large", True), (3, b"large", True)]


@pytest.mark.parametrize("seed", range(20))
def test_watchers_miss_nothing_and_release_all_memory(store: Store, seed: int) -> None:
    chance, driver = random.Random(seed), limited(store)
    keys, clients = [b"k%d" % number for number in range(8)], []
    for _ in range(150):
        match chance.randrange(10):
            case 0:
                clients.append(driver.open())
                driver.create(clients[-1], b"k", b"l", 2, prev_kv=chance.random() < 0.5, fragment=seed % 2)
            case 1:
                driver.put(*chance.sample(keys, chance.randint(1, 8)), value=chance.choice([b"v", VALUE]))
            case 2 if clients:
                driver.take(chance.choice(clients), 1)
            case 3 if clients and chance.random() < 0.4:
                driver.hub.close(clients.pop(chance.randrange(len(clients))).outbox)
            case _:
                work = driver.read_live, driver.read_history, driver.arrive, driver.step, driver.hub.resume_starving
                for step in chance.choices(work, k=4):
                    step()
        assert driver.memory.used_bytes <= 1.1 * SIZE_BYTES

    settle(driver, *clients)

    assert all(client.events(0) == driver.log for client in clients)
    assert driver.memory.used_bytes == 0
