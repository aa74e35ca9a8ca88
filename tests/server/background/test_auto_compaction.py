"""Automatic compaction: the meaning of etcd's flags, with a fake clock, and three real nodes during a failover.

A *jump* is the revision bump after a restore. A member's profile has its limits and flags, which it sends to its
peers.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

import raftkv
from raftkv.config import ServerConfig
from raftkv.errors import Compacted
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import store_pb2
from raftkv.server.background.compaction import (
    AutoCompaction,
    ByRevision,
    Periodic,
    Plan,
    Retention,
    positions_of,
)
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.server.profiles import profile_of
from raftkv.state.auth import THE_NODE
from raftkv.state.replicated_limits import JUMP_BASE
from tests.node.support import member
from tests.server.profiles import profiles_of
from tests.support import wait_for

HOUR = 3600


def compactions(plan: Plan, *, hours: float, writes_a_second: int = 1) -> list[tuple[float, int]]:
    """The times and revisions, in hours, at which a leader compacts if the revision grows evenly."""
    found, compacted, now_s = [], -1, 0.0
    while now_s <= hours * HOUR:
        target = plan.due(now_s, 1 + int(now_s * writes_a_second), compacted, leads=True)
        if target:
            found.append((now_s / HOUR, target))
            compacted = target
            plan.done(now_s)
        now_s += plan.poll_interval_s
    return found


@pytest.mark.parametrize(
    ("retention_s", "expected"),
    [
        # Compacted every hour, or every retention time if that is shorter, always keeping this much.
        (HOUR, [(1, 1), (2, 1 + HOUR), (3, 1 + 2 * HOUR)]),
        (2 * HOUR, [(2, 1), (3, 1 + HOUR)]),
        (HOUR / 2, [(half / 2, 1 + (half - 1) * HOUR // 2) for half in range(1, 7)]),
        (24 * HOUR, []),
    ],
)
def test_periodic_compaction_keeps_the_configured_time_of_history(
    retention_s: float, expected: list[tuple[float, int]]
) -> None:
    assert compactions(Periodic(retention_s), hours=3) == expected


def test_periodic_compaction_does_nothing_without_new_writes() -> None:
    assert compactions(Periodic(HOUR), hours=10, writes_a_second=0) == [(1, 1)]


def test_revision_compaction_keeps_the_configured_number_of_revisions() -> None:
    minutes = [(round(at * 60), revision) for at, revision in compactions(ByRevision(1000), hours=0.5)]

    assert minutes == [(20, 201), (25, 501), (30, 801)]


def test_a_new_leader_does_not_compact_too_early() -> None:
    """It must not compact again what the previous leader compacted a moment ago, although they check at different
    times.
    """
    for late_s in (-300, -1, 0, 1, 300):
        last, new = Periodic(HOUR), Periodic(HOUR)
        compacted = -1
        events = [(at_s, last) for at_s in range(0, 2 * HOUR + 1, 360)]
        events += [(at_s + late_s, new) for at_s in range(360, 2 * HOUR + 721, 360)]
        for at_s, plan in sorted(events, key=lambda event: event[0]):
            target = plan.due(at_s, 1 + at_s, compacted, leads=plan is last)
            if plan is last and target:
                compacted = target
                plan.done(at_s)

        taken_over_s = 2 * HOUR + 1100 + late_s
        assert new.due(taken_over_s, 1 + taken_over_s, compacted, leads=True) == 0
        assert new.due(taken_over_s + HOUR, 1 + taken_over_s + HOUR, compacted, leads=True) > compacted


def test_a_node_compacts_only_if_a_flag_asks_for_it(tmp_path: Path) -> None:
    def plans(config: ServerConfig) -> list[type]:
        retention = Retention.of(profiles_of(profile_of(config)))
        return [type(plan) for plan in retention.plans()]

    default = ServerConfig(data_dir=tmp_path)

    assert plans(default) == []
    assert plans(replace(default, limit_history=True)) == [Periodic]
    assert plans(replace(default, limit_history=True, auto_compaction_revisions=5)) == [ByRevision]


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([{"auto_compaction_s": 1}, {}, {}], Retention()),
        ([{"limit_history": True}, {}, None], Retention()),
        ([{"auto_compaction_revisions": 1}, {"auto_compaction_s": 60}, {"auto_compaction_s": 60}], Retention(60)),
        ([{"auto_compaction_s": 1}, {"auto_compaction_s": 60}, {"auto_compaction_s": 90}], Retention(60)),
        ([{}, {"limit_history": True}, {"limit_history": True}], Retention(HOUR)),
        ([{"auto_compaction_s": 1}, {}], Retention(1)),
        ([{"auto_compaction_s": 1}, None, None], Retention(1)),
    ],
    ids=["alone", "one unknown", "other mode", "all differ", "forgotten", "pair", "no profiles"],
)
def test_a_quorum_overrules_the_compaction_flags_of_the_leader(
    tmp_path: Path, flags: list, expected: Retention
) -> None:
    voters = (None if one is None else profile_of(ServerConfig(data_dir=tmp_path, **one)) for one in flags)

    assert Retention.of(profiles_of(*voters)) == expected


async def test_a_retention_in_revisions_does_not_count_those_that_a_jump_has_skipped(tmp_path: Path) -> None:
    async with member(tmp_path, node=3, voters=(3,)) as leader:
        await leader.leads()
        puts = [store_pb2.Command(put={"key": b"k"})] * 10
        for command in (*puts, store_pb2.Command(jump={"revision_by_clock": JUMP_BASE}), *puts[:2]):
            await submit_command(leader.node, command, Context(THE_NODE, 30))
        machine = leader.machine

        await AutoCompaction(
            leader.node, ByRevision(5), revisions=lambda: positions_of(machine), clock=float, gaps=lambda: machine.gaps
        ).poll()

        assert machine.compact_revision == 8


async def test_only_the_leader_runs_automatic_compaction(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2)) as alone, member(tmp_path, node=3, voters=(3,)) as leader:
        await leader.leads()
        for this in (alone, leader):
            revisions = (lambda machine: lambda: (6, machine.compact_revision))(this.machine)
            await AutoCompaction(this.node, ByRevision(5), revisions=revisions, clock=lambda: 0.0).poll()

        assert (alone.machine.compact_revision, leader.machine.compact_revision) == (-1, 1)


@pytest.mark.long
def test_automatic_compaction_continues_after_a_failover() -> None:
    with LocalCluster.temporary(nodes=3, proxy=False, flags=("--auto-compaction-retention", "2s")) as cluster:
        cluster.up()
        with raftkv.connect(",".join(cluster.endpoints.values()), timeout=30.0) as kv:

            def is_forgotten(revision: int) -> bool:
                kv.put("k", "again")
                try:
                    kv.get("k", revision=revision)
                except Compacted:
                    return True
                return False

            first = kv.put("k", "1").revision
            wait_for(lambda: is_forgotten(first))
            cluster.kill(cluster.wait_for_leader())
            second = kv.put("k", "2").revision
            assert kv.get("k", revision=second).text == "2"
            wait_for(lambda: is_forgotten(second))

        lines = [line for name in cluster.names for line in cluster.log_path(name).read_text().splitlines()]
    done = [line.rpartition("before revision ")[2] for line in lines if "is compacted" in line]
    assert len(done) == len(set(done)) >= 2, "a revision was compacted twice"
