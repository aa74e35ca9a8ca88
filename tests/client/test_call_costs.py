"""The requests and log entries of increments, locks and the adapters' counters."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from typing import Any

import pytest

import raftkv
from raftkv.adapters.django.cache import RaftkvCache
from raftkv.adapters.rate_limits import RaftkvStorage
from raftkv.client.threads.direct_line import CALLS_BEFORE
from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.rigs.costs import counting, without_lease_clock
from tests.support import WAIT_S, wait_for
from tests.versions.clusters import wait_for_cluster_version

pytestmark = pytest.mark.long
YEARS_S = 10**9


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(
        tmp_path_factory.mktemp("costs") / "cluster", nodes=1, proxy=False, with_reaper=True
    ) as cluster:
        cluster.up()
        wait_for_cluster_version(cluster.endpoints.values(), CLUSTER_VERSION)
        yield cluster


def hold(lock: AbstractContextManager[Any]) -> None:
    with lock:
        pass


def cache(kv: raftkv.Client) -> RaftkvCache:
    return RaftkvCache("", {"OPTIONS": {"client": kv}})


CALLS: dict[str, tuple[Callable[[raftkv.Client], object], int, int]] = {
    "increment": (lambda kv: kv.increment("n"), 1, 1),
    "increment with a TTL": (lambda kv: kv.increment("expiring", ttl=600), 1, 1),
    "lock": (lambda kv: hold(kv.lock("lock", ttl=600)), 2, 2),
    "semaphore": (lambda kv: hold(kv.semaphore("slots", 2, ttl=600)), 2, 2),
    "cache.incr": (lambda kv: cache(kv).incr("n"), 1, 1),
    "fixed window": (lambda kv: RaftkvStorage(client=kv).incr("n", 600, 5), 1, 1),
    "sliding window": (lambda kv: RaftkvStorage(client=kv).acquire_sliding_window_entry("n", 999, YEARS_S), 2, 1),
}


@pytest.mark.parametrize("name", CALLS)
def test_requests_and_log_entries_of_a_call_after_that_of_another_client(cluster: LocalCluster, name: str) -> None:
    """The cheapest of several calls counts, because a client also opens sessions and looks for a better member."""
    call, *expected = CALLS[name]
    samples = []
    with ExitStack() as stack:
        kv, other = (stack.enter_context(raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S)) for _ in range(2))
        stack.enter_context(other.semaphore("slots", 2, ttl=600))
        cache(kv).set("n", 0)
        for _ in range(CALLS_BEFORE + 4):
            call(other)
            with counting(cluster) as spent:
                call(kv)
            samples.append(spent)

    entries = without_lease_clock(cluster.endpoint("n1"), samples)
    costs = [[spent.requests, count] for spent, count in zip(samples, entries, strict=True)]
    assert min(costs) == expected, costs


@pytest.mark.parametrize("puts", [0, 2])
def test_the_lease_clock_does_not_add_to_the_entries_of_a_slow_sample(cluster: LocalCluster, puts: int) -> None:
    """On a slow host, every sample of a call lasts longer than the interval of the clock."""
    with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv, kv.lease(600):
        kv.put("opens the session", "")
        with counting(cluster) as spent:
            for _ in range(puts):
                kv.put("a", "1")
            index = kv.status().raft_index
            wait_for(lambda: kv.status().raft_index >= index + 2)

    assert spent.entries >= puts + 2
    assert without_lease_clock(cluster.endpoint("n1"), [spent]) == [puts]
