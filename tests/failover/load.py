"""Load on a cluster during faults, and the checks afterwards."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.drill.traffic import Traffic
from tests.support import wait_for

WAIT_S = 60.0
REQUEST_S = 20.0
"""Timeout of each write: longer than any failover, also on a busy host."""


def write(traffic: Traffic, count: int) -> None:
    """Wait until `count` more writes were acknowledged."""
    before = traffic.counts.acknowledged

    def is_done() -> bool:
        traffic.check()
        return traffic.counts.acknowledged >= before + count

    wait_for(is_done, f"{count} acknowledged writes")


@contextmanager
def load(cluster: LocalCluster, *, writers: int = 8) -> Iterator[Traffic]:
    """Write without a break. At the end no acknowledged write may be missing on any node."""
    with Traffic(list(cluster.endpoints.values()), writers=writers, pause_s=0.0, timeout_s=REQUEST_S) as traffic:
        traffic.start()
        write(traffic, 100)
        yield traffic
        write(traffic, 100)  # A run counts only if the last write after healing succeeds.
        traffic.stop()
        verdict = traffic.read_back()
        assert verdict.good, verdict
    nodes_agree(cluster)


def nodes_agree(cluster: LocalCluster) -> None:
    """Wait until every node has the same hash at the same revision."""

    def revisions() -> set[int]:
        answers = probe.statuses(cluster.endpoints).values()
        return {answer.revision if isinstance(answer, probe.NodeAnswer) else -1 for answer in answers}

    wait_for(lambda: len(revisions()) == 1 and -1 not in revisions(), "the same revision on every node")
    hashes = probe.hashes(cluster.endpoints, deadline_s=WAIT_S)
    assert len(set(hashes.values())) == 1, hashes


def answer_of(cluster: LocalCluster, name: str) -> probe.NodeAnswer:
    """The status of a running node, however long it takes."""
    answer = probe.statuses({name: cluster.endpoint(name)}, deadline_s=WAIT_S)[name]
    assert isinstance(answer, probe.NodeAnswer), f"{name}: {answer}"
    return answer


def term_of(cluster: LocalCluster, name: str) -> int:
    return answer_of(cluster, name).term
