"""A full store evicts cached data, so that writes of other data continue.

*Evictable* keys are those that the store may delete for space. `shop` is the Django project of these tests.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest
from django.test import override_settings

import raftkv
import raftkv.testing
from raftkv.adapters.django.cache import RaftkvCache
from raftkv.adapters.django.tasks import RaftkvBackend
from raftkv.client.coordination import lease_calls
from raftkv.client.threads.forwarding import finished
from raftkv.errors import NO_SPACE
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.server.space.eviction import deletion_of
from raftkv.state.mvcc.evictable import Written
from tests.adapters import shop
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long

QUOTA = 16 << 20
PAGE = "x" * 150_000
PAGES = QUOTA // len(PAGE)
SESSION = "django.contrib.sessions.cache"


@contextmanager
def small_store(*flags: str) -> Iterator[raftkv.Client]:
    with (
        raftkv.testing.cluster(1, flags=[f"--quota-backend-bytes={QUOTA}", *flags]) as cluster,
        cluster.connect(timeout=WAIT_S) as kv,
    ):
        yield kv


def cache_of(kv: raftkv.Client, **options: Any) -> RaftkvCache:
    return RaftkvCache("", {"OPTIONS": {"client": kv, **options}})


def revoke(kv: raftkv.Client, lease: int) -> None:
    finished(kv._sender.send(lease_calls.revoke(lease), None))


def is_accepted(write: Callable[[], object]) -> bool:
    try:
        write()
    except raftkv.ResourceExhausted as error:
        if error.message != NO_SPACE:
            raise
        return False
    return True


def fill(write: Callable[[], object]) -> int:
    """Return the number of writes before the first that is refused."""
    return next(count for count in range(10 * PAGES) if not is_accepted(write))


@pytest.mark.parametrize(
    ("key", "options", "engine", "is_evictable"),
    [
        ("page", {}, "django.contrib.sessions.backends.cache", True),
        ("page", {"evict": False}, None, False),
        ("page", {"prefix": "django/sessions/"}, None, False),
        ("page", {}, "shop.sessions", False),
        ("page", {"prefix": "pages/"}, "shop.sessions", True),
        (SESSION, {"evict": True}, None, False),
        (SESSION + "d_db", {}, None, True),
    ],
)
@pytest.mark.parametrize("timeout", [600, None])
def test_entries_are_evictable_unless_they_might_be_the_only_copy_of_a_session(
    kv: raftkv.Client, key: str, options: dict[str, Any], engine: str | None, is_evictable: bool, timeout: int | None
) -> None:
    with override_settings(SESSION_ENGINE=engine or "django.contrib.sessions.backends.db"):
        cache = cache_of(kv, **options)

    cache.set(key + "1", 1, timeout)
    cache.set_many({key + "2": 1, key + "3": 1}, timeout)
    cache.add(key + "4", 1, timeout)
    cache.incr(key + "1")
    cache.touch(key + "2", timeout)

    assert [item.lease in EVICTABLE_LEASES for item in kv.range(prefix="")] == [is_evictable] * 4


def test_the_cache_replaces_a_revoked_lease(kv: raftkv.Client) -> None:
    cache = cache_of(kv)
    for write in (cache.set, cache.add, cache.set, lambda key, value: cache.set_many({key: value})):
        write("a", 1)
        revoke(kv, kv.require("django/cache/:1:a").lease)


def test_a_late_eviction_spares_keys_that_were_written_again(kv: raftkv.Client) -> None:
    victims = [Written(key, kv.put(key, "old").revision, 1) for key in (b"a", b"b")]
    kv.put("b", "new")

    txn = kv.txn()
    txn._request.CopyFrom(deletion_of(victims))
    txn.commit()

    assert [kv.exists(victim.key) for victim in victims] == [False, True]


def test_a_task_whose_record_was_evicted_keeps_counting_its_attempts(kv: raftkv.Client) -> None:
    backend = RaftkvBackend("default", {"OPTIONS": {"client": kv, "retry": True, "pauses": 0}})
    result, queue = backend.enqueue(shop.fail_until, [3], {}), backend.queue("default")

    for _ in range(3):
        kv.delete(prefix="django/tasks/results/")
        backend.run(queue.get(timeout=WAIT_S))

    assert backend.get_result(result.id).return_value == "done"


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(2))
def test_no_mix_of_evictable_writes_stops_or_deletes_other_data(seed: int) -> None:
    """Pages and results of about twice the quota, between lasting writes, some of which replace pages. The leader is
    killed once. No lasting write is refused or lost, no page is stale, and the store stays well used.
    """
    rng, pages, lasting = random.Random(seed), dict[str, str](), dict[str, str]()
    flags = [f"--quota-backend-bytes={QUOTA}", *(["--limit-history"] if seed % 2 else [])]
    with raftkv.testing.cluster(3, flags=flags, links=False) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        cache, own = cache_of(kv), cache_of(kv, evict=False)
        backend = RaftkvBackend("default", {"OPTIONS": {"client": kv, "ttl": 600}})
        tasks, jobs, job_count = backend.queue("default"), kv.queue("jobs"), 0
        sizes, crash_at = rng.sample([300, 3000, 30_000, 100_000], 3), rng.randrange(200, 300)
        for step in range(350):
            size, timeout = rng.choice(sizes), rng.choice([None, 3600, 86400])
            if step == crash_at:
                cluster.kill(cluster.leader)
            if rng.random() < 0.1:
                backend.enqueue(shop.text_of, [size], {})
                backend.run(tasks.get(timeout=WAIT_S))
            names = (f"{size}/{rng.randrange(QUOTA // size)}" for _ in range(min(30, 120_000 // size)))
            new = {name: str(step).ljust(size) for name in names if name not in lasting}
            cache.set_many(new, timeout)
            pages |= new
            value, kind = str(step).ljust(rng.choice([10, 10_000])), rng.choice(["session", "own", "job"])
            if kind == "job":
                jobs.put(value)
                job_count += 1
            else:
                key = f"{SESSION}{step}" if kind == "session" else rng.choice(list(pages))
                (cache if kind == "session" else own).set(key, value, timeout)
                lasting[key] = value

        found = cache.get_many(pages | lasting)
        assert lasting.items() <= found.items() < (pages | lasting).items()
        assert (jobs.count(), tasks.count()) == (job_count, 0)
        assert sum(map(len, found.values())) > QUOTA / 4


def test_the_results_of_a_worker_that_keeps_up_never_fill_the_store() -> None:
    with small_store() as kv:
        backend = RaftkvBackend("default", {"OPTIONS": {"client": kv, "ttl": 600}})
        queue = backend.queue("default")

        for _ in range(3 * PAGES // 2):
            result = backend.enqueue(shop.text_of, [len(PAGE)], {})
            backend.run(queue.get(timeout=WAIT_S))
            assert backend.get_result(result.id).return_value == PAGE


def test_a_full_store_keeps_its_history_until_a_worker_needs_the_space() -> None:
    with small_store() as kv:
        queue, first = kv.queue("jobs", ttl=600), kv.put("own", "old").revision
        kv.put("own", "new")
        count = fill(lambda: queue.put(PAGE))
        wait_for(kv.maintenance.alarms, "the alarm")
        assert kv.get("own", revision=first).text == "old"

        for _ in range(count):
            with queue.get(timeout=WAIT_S), kv.lock("lock", ttl=600):
                pass

        assert queue.counts() == {"waiting": 0, "running": 0, "delayed": 0, "failed": 0}
        wait_for(lambda: is_accepted(partial(queue.put, PAGE)), "space")


def test_a_flood_of_pages_evicts_the_oldest_and_stops_no_session() -> None:
    with small_store() as kv:
        cache, sessions = cache_of(kv), cache_of(kv, prefix="django/sessions/")
        kv.put("django/cache", "the program's own key")

        for number in range(2 * PAGES):
            cache.set(f"page/{number}", PAGE, timeout=None if number % 2 else 3600)
            sessions.set(str(number), "ann")

        wait_for(lambda: not cache.has_key("page/0") and cache.add("newest", PAGE), "an eviction")
        assert kv.count(prefix="django/cache/") > PAGES / 2
        assert kv.count(prefix="django/sessions/") == 2 * PAGES
        assert kv.exists("django/cache")


def test_an_idle_cache_gives_way_to_other_keys_but_not_to_history() -> None:
    with small_store() as kv:
        cache_of(kv).set_many({str(number): PAGE for number in range(PAGES // 3)})
        cache_of(kv).set("endless", 1, None)
        unused = kv.delete("django/cache/:1:endless", previous=True).previous[0].lease

        for _ in range(2 * PAGES):
            wait_for(lambda: is_accepted(lambda: kv.put("own", PAGE)))
        assert kv.count(prefix="django/cache/") == PAGES // 3

        for number in range(PAGES * 4 // 5):
            wait_for(lambda number=number: is_accepted(lambda: kv.put(f"own/{number}", PAGE)))
        wait_for(lambda: kv.count(prefix="django/cache/") < 8, "an eviction")
        with pytest.raises(raftkv.NotFound):
            revoke(kv, unused)


def test_a_new_worker_empties_a_queue_that_has_filled_the_store() -> None:
    with small_store() as kv:
        backend = RaftkvBackend("default", {"OPTIONS": {"client": kv}})
        backend.enqueue(shop.fail_until, [9], {})
        count = fill(lambda: backend.enqueue(shop.add, [PAGE, ""], {}))
        queue = backend.queue("default")

        for _ in range(1 + count):
            backend.run(queue.get(timeout=WAIT_S))

        assert queue.counts() == {"waiting": 0, "running": 0, "delayed": 0, "failed": 1}
        wait_for(lambda: is_accepted(lambda: kv.put("session", "ann")), "space")


@pytest.mark.rotated
@pytest.mark.parametrize("flag", ["--limit-history=false", "--auto-compaction-retention=0"])
def test_a_store_that_must_keep_its_history_fills_up_and_has_a_limited_reserve(flag: str, caplog) -> None:
    with small_store(flag) as kv:
        cache = cache_of(kv)
        cache.set_many({"a": "old", "b": "old", "c": "kept", "e": PAGE})
        fill(lambda: kv.put("own", PAGE))
        of_worker = kv.txn().then(kv.op.put("own", PAGE))
        of_worker._request.usesReserve = True

        cache.set("a", PAGE)
        assert (cache.set_many({"b": PAGE}), cache.add("d", PAGE), cache.touch("e")) == (["b"], False, False)
        for copy in ("template.cache.menu", SESSION + "d_db"):
            cache.set(copy, "small")
        assert sum("drops large values" in line for line in caplog.messages) == 1
        small = [partial(cache.set, "c", 1), partial(cache.add, "d", 1), partial(cache.set_many, {"b": PAGE, "c": 1})]
        assert not any(map(is_accepted, [*small, partial(cache.touch, "c")]))
        assert cache.get_many("abcde") == {"c": "kept"}
        assert not is_accepted(lambda: cache_of(kv, prefix="django/sessions/").set("a", "ann"))
        assert 0 < fill(of_worker.commit) < 3 * PAGES


def test_whatever_frees_space_works_as_the_first_call_to_a_full_store():
    def hold(block):
        with block:
            pass

    with raftkv.testing.cluster(1, flags=["--quota-backend-bytes=1MB", "--limit-history=false"]) as cluster:
        with cluster.connect(timeout=WAIT_S) as kv:
            *_, last = [kv.queue("jobs").put("job") for _ in range(3)]
            kv.put_many({"a": PAGE * 4, "b": PAGE * 4})
            wait_for(kv.maintenance.alarms, "the alarm")

        for call in (
            lambda kv: hold(kv.lock("lock", ttl=600)),
            lambda kv: hold(kv.semaphore("semaphore", 2, ttl=600)),
            lambda kv: hold(kv.leading("leader", ttl=600)),
            lambda kv: hold(kv.queue("jobs", ttl=600).get(timeout=WAIT_S)),
            lambda kv: kv.queue("jobs").delete(last),
            lambda kv: cache_of(kv).clear(),
            lambda kv: kv.transact(lambda txn: txn.get("a") and txn.delete("a")),
            lambda kv: kv.compact(kv.delete("b").revision),
        ):
            with cluster.connect(timeout=WAIT_S) as kv:
                call(kv)

        with cluster.connect(timeout=WAIT_S) as kv:
            wait_for(lambda: not kv.maintenance.alarms(), "the end of the alarm")


def test_a_flood_of_small_entries_waits_for_the_eviction_and_stops_no_other_write():
    def flood(name):
        for step in range(150):
            assert not cache_of(kv).set_many({f"{name}/{step}/{number}": "x" * 15_000 for number in range(3)})
            kv.put("own", name)

    with small_store() as kv, ThreadPoolExecutor(4) as threads:
        list(threads.map(flood, "abcd"))

        assert not cache_of(kv).has_key("a/0/0")
