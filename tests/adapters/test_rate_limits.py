"""The storage for the package `limits`.

The fixture `pass_time` moves the adapter's clock forward by some seconds. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from limits import parse
from limits.errors import StorageError
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES, RateLimiter

import raftkv
from raftkv.lab.cluster.ports import hold_ports, port_of

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("pass_time")]

TEN = parse("10/hour")


def limiter_of(strategy: str, kv: raftkv.Client) -> RateLimiter:
    return STRATEGIES[strategy](storage_from_string("raftkv://", client=kv))


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_concurrent_clients_together_get_exactly_the_limit(strategy: str, kv: raftkv.Client, node: str) -> None:
    other = STRATEGIES[strategy](storage_from_string(f"raftkv://{node}", timeout=60))

    with ThreadPoolExecutor(8) as pool:
        allowed = list(pool.map(lambda limiter: limiter.hit(TEN, "ann"), [limiter_of(strategy, kv), other] * 12))

    assert sum(allowed) == 10


@pytest.mark.parametrize(
    ("strategy", "remaining"),
    [("fixed-window", [4, 10, 10]), ("sliding-window-counter", [4, 6, 10]), ("moving-window", [4, 6, 10])],
)
def test_hits_stop_counting_as_their_window_passes(
    strategy: str, remaining: list[int], kv: raftkv.Client, pass_time: Callable[[float], None]
) -> None:
    limiter, found = limiter_of(strategy, kv), []
    assert limiter.hit(TEN, cost=2)
    pass_time(1800)
    assert limiter.hit(TEN)
    assert limiter.hit(TEN, cost=3)

    for seconds in (0, 2700, 3600):
        pass_time(seconds)
        found.append(limiter.get_window_stats(TEN).remaining)

    assert found == remaining
    assert [limiter.hit(TEN, cost=cost) for cost in (1, 9, 1)] == [True, True, False]


@pytest.mark.parametrize("strategy", ["sliding-window-counter", "moving-window"])
def test_a_rejected_hit_writes_nothing(strategy: str, kv: raftkv.Client) -> None:
    limiter = limiter_of(strategy, kv)
    limiter.hit(TEN, cost=10)
    revision = kv.status().revision

    assert not limiter.hit(TEN)
    assert kv.status().revision == revision


def test_the_entry_of_a_moving_window_does_not_grow_with_the_limit(kv: raftkv.Client) -> None:
    limiter, large = limiter_of("moving-window", kv), parse("1000/hour")

    for _ in range(130):
        limiter.hit(large)

    (item,) = kv.range(prefix="limits/")
    assert item.value.count(b"],") == 100
    assert item.lease
    assert limiter.get_window_stats(large).remaining == 870


def test_a_storage_without_a_node_reports_it() -> None:
    (holder,) = hold_ports(1)
    with holder:
        storage = storage_from_string(f"raftkv://127.0.0.1:{port_of(holder)}", timeout=0.05, wrap_exceptions=True)

        assert not storage.check()
        with pytest.raises(StorageError):
            storage.incr("ann", 60)
