"""The backend for Django's cache.

The fixture `pass_time` moves the adapter's clock forward by some seconds. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import raftkv
from raftkv.adapters.django.cache import RaftkvCache
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def cache(kv: raftkv.Client) -> RaftkvCache:
    return RaftkvCache("", {"OPTIONS": {"client": kv}})


def test_an_entry_expires_at_its_time_although_its_key_still_exists(
    cache: RaftkvCache, kv: raftkv.Client, pass_time: Callable[[float], None]
) -> None:
    cache.set_many({"a": 1, "b": 2}, 600.5)

    pass_time(600)
    assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": 2}
    pass_time(1)
    assert kv.count(prefix="django/cache/") == 2
    assert (cache.get("a"), "a" in cache, cache.touch("a"), cache.delete("a")) == (None, False, False, False)
    assert cache.add("b", 3)


@pytest.mark.parametrize("hour", ["1h", timedelta(hours=1), 3600])
def test_a_timeout_is_any_form_of_a_duration(kv, pass_time, hour):
    cache = RaftkvCache("", {"TIMEOUT": hour, "OPTIONS": {"client": kv}})
    cache.set("default", 1)
    cache.set("given", 2, hour)

    pass_time(3500)
    assert len(cache.get_many(["default", "given"])) == 2
    pass_time(101)
    assert cache.get_many(["default", "given"]) == {}


def test_the_keys_of_expired_entries_are_deleted(cache: RaftkvCache, kv: raftkv.Client) -> None:
    cache.set("set", 1, 0)
    cache.add("added", 1, 0.1)
    cache.set_many({"touched": 1, "stays": 2}, None)
    cache.touch("touched", 0.1)

    wait_for(lambda: [item.name for item in kv.range(prefix="")] == ["django/cache/:1:stays"])


async def test_incr_keeps_the_time_of_expiry(cache: RaftkvCache, pass_time: Callable[[float], None]) -> None:
    cache.set("count", 1, 100)

    pass_time(99)
    assert (cache.incr("count"), await cache.adecr("count", 5)) == (2, -3)
    pass_time(2)
    assert "count" not in cache


def test_concurrent_calls_of_add_and_incr_are_atomic(cache: RaftkvCache) -> None:
    with ThreadPoolExecutor(8) as pool:
        added = list(pool.map(lambda _: cache.add("count", 0), range(8)))
        counts = list(pool.map(lambda _: cache.incr("count"), range(24)))

    assert sum(added) == 1
    assert sorted(counts) == list(range(1, 25))


def test_clear_deletes_only_the_keys_of_its_own_prefix(cache: RaftkvCache, kv: raftkv.Client, node: str) -> None:
    sessions = RaftkvCache(node, {"OPTIONS": {"prefix": "django/sessions/", "timeout": 60}})
    sessions.set("a", 1)
    cache.set("a", 2)

    cache.clear()

    assert [item.name for item in kv.range(prefix="")] == ["django/sessions/:1:a"]


def test_more_keys_than_fit_in_a_transaction_are_set_and_deleted(cache: RaftkvCache, kv: raftkv.Client) -> None:
    values = {f"key{number}": number for number in range(300)}

    cache.set_many(values, float("inf"))
    assert cache.get_many(values) == values
    cache.delete_many(values)

    assert kv.count(prefix="") == 0


@pytest.mark.parametrize("start", [-1, 0, True, 0.5, 2**63 - 1, 10**30])
def test_incr_adds_to_any_number_until_it_expires(
    cache: RaftkvCache, pass_time: Callable[[float], None], start: float
) -> None:
    cache.set("n", start, 600)

    assert repr([cache.incr("n"), cache.get("n")]) == repr([start + 1] * 2)
    pass_time(601)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("n")
