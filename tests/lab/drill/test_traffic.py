"""The write load of `raftkv demo`, which reads every acknowledged write back."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import PREFIX, Traffic
from raftkv.system.process import wait_until
from tests.lab.conftest import MakeCluster
from tests.support import WAIT_S


@pytest.fixture
def one_node(make_cluster: MakeCluster) -> LocalCluster:
    cluster = make_cluster()
    cluster.start()
    return cluster


@pytest.fixture
def traffic(one_node: LocalCluster) -> Iterator[Traffic]:
    with Traffic([one_node.endpoint("n1")], writers=4, timeout_s=WAIT_S) as traffic:
        yield traffic


def acknowledge(traffic: Traffic, count: int) -> None:
    already = traffic.counts.acknowledged
    assert wait_until(lambda: traffic.counts.acknowledged >= already + count, WAIT_S)


@pytest.mark.long
def test_acknowledged_writes_are_read_back(traffic: Traffic) -> None:
    traffic.start()
    acknowledge(traffic, 50)
    traffic.stop()

    verdict = traffic.read_back()

    assert verdict.good
    assert verdict.acknowledged == traffic.counts.acknowledged >= 50


@pytest.mark.long
def test_demo_traffic_reports_a_lost_write(one_node: LocalCluster, traffic: Traffic) -> None:
    """A check that never fails proves nothing."""
    traffic.start()
    acknowledge(traffic, 20)
    traffic.stop()

    with raftkv.connect(one_node.endpoint("n1")) as client:
        client.delete(f"{PREFIX}{7:09}")
        client.put(f"{PREFIX}{9:09}", "another value")
    verdict = traffic.read_back()

    assert not verdict.good
    assert verdict.lost == [f"{PREFIX}{7:09}", f"{PREFIX}{9:09}"]


@pytest.mark.long
def test_demo_traffic_reports_a_foreign_write(one_node: LocalCluster, traffic: Traffic) -> None:
    with raftkv.connect(one_node.endpoint("n1")) as client:
        client.put(f"{PREFIX}intruder", "x")

    assert traffic.read_back().intruders == [f"{PREFIX}intruder"]


@pytest.mark.long
def test_writes_during_an_outage_count_as_unknown_or_refused(one_node: LocalCluster) -> None:
    with Traffic([one_node.endpoint("n1")], writers=4, timeout_s=0.3) as traffic:
        traffic.start()
        acknowledge(traffic, 20)

        one_node.pause("n1")
        moment, before = time.monotonic(), not_acknowledged(traffic)
        assert wait_until(lambda: not_acknowledged(traffic) > before, WAIT_S)
        assert wait_until(lambda: traffic.longest_gap_s(moment) >= 0.25, WAIT_S), "a gap that lasts counts"
        one_node.resume("n1")
        acknowledge(traffic, 20)
        traffic.stop()

        assert traffic.longest_gap_s(moment) >= 0.25
        assert traffic.read_back().good, "a write of unknown outcome is neither lost nor an intruder"


def not_acknowledged(traffic: Traffic) -> int:
    return traffic.counts.unknown + traffic.counts.refused


@pytest.mark.long
def test_the_write_rate_counts_recently_acknowledged_writes(traffic: Traffic) -> None:
    traffic.start()
    acknowledge(traffic, 30)
    traffic.stop()

    assert sum(traffic.rates(bins=100, bin_s=1.0)) == traffic.counts.acknowledged
    assert traffic.acknowledged_since(time.monotonic()) == 0
