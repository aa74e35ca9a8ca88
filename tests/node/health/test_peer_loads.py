"""A leader gives up its role for a stall only if a follower has stalled much less.

A member's *strain* is its longest recent stall, as a multiple of its limit. The *severity* says how unhealthy a node
is. docs/glossary.md explains *backlog*.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.node.health.health import HealthEvaluator, HealthSample, Severity, Watchdogs
from raftkv.node.health.peer_loads import PeerLoads
from raftkv.transport.events import PeerLoad
from tests.node.support import NO_TICKS_CONFIG, cluster, new_raft, peer_table_after


@pytest.mark.long
@pytest.mark.parametrize(
    ("followers", "own", "severity", "expected"),
    [
        pytest.param((), 1.01, Severity.STUCK, Severity.STUCK, id="calm followers"),
        pytest.param((0.9,), 1.01, Severity.STUCK, Severity.STUCK, id="one calm follower"),
        pytest.param((0.5, 0.9), 1.4, Severity.STUCK, Severity.WELL, id="all are busy"),
        pytest.param((0.5, 0.9), 1.6, Severity.STUCK, Severity.STUCK, id="the stall goes on"),
        pytest.param((), 0.1, Severity.STUCK, Severity.WELL, id="an earlier stall stays excused"),
        pytest.param((0.9, 0.9), 0.0, Severity.FULL, Severity.FULL, id="a full disk"),
    ],
)
async def test_the_severity_of_a_leader_depends_on_the_strain_of_its_followers(
    tmp_path: Path, followers: tuple[float, ...], own: float, severity: Severity, expected: Severity
) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        loads = members[1].node.load.peer_loads
        for node, strain in enumerate(followers, 2):
            members[1].node.load.handle(PeerLoad(node, 0.0, strain))

        assert loads.severity_for_raft(severity, own) == expected
        assert members[2].node.load.peer_loads.severity_for_raft(severity, own) == severity


def test_a_load_is_sent_only_while_the_node_is_busy_and_once_afterwards() -> None:
    loads, sent = PeerLoads(new_raft(), peer_table_after()), []

    for now_s, backlog_s, strain in ((1, 0, 0.2), (2, 0.5, 0), (2.01, 0.6, 0), (3, 0.5, 0), (4, 0, 0), (5, 0, 0)):
        if report := loads.report(now_s, backlog_s=backlog_s, strain=strain):
            sent.append(report)

    assert sent == [PeerLoad(1, 0.5, 0), PeerLoad(1, 0.5, 0), PeerLoad(1, 0, 0)]


def test_the_longest_stall_counts_for_the_recovery_time() -> None:
    evaluator = HealthEvaluator(Watchdogs(fsync_s=0.5, recovery_s=10.0))
    evaluator.observe(HealthSample(log_write_s=1.0), 0.0)

    evaluator.observe(HealthSample(log_write_s=0.25), 9.0)
    assert (evaluator.strain, evaluator.recent_strain) == (0.5, 2.0)

    evaluator.observe(HealthSample(), 11.0)
    assert evaluator.recent_strain == 0.5
