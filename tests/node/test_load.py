"""Writes are slowed down for a member only while that can help it.

This lets a member apply its backlog of committed entries. docs/glossary.md explains *tie-breaker*.
"""

from types import SimpleNamespace

import pytest

from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.load import Load
from raftkv.raft import Raft
from raftkv.raft.progress import ProgressState
from raftkv.transport.events import PeerLoad, PeerLost
from tests.node.support import new_raft


def slowed_by(load: Load) -> int:
    def pace(now_s: float, members: int) -> None:
        load.throttle.update(now_s, waiting_bytes=0, members=members, has_queued=False)

    load.pace(SimpleNamespace(pace=pace), members=3, remote=frozenset())
    return load.throttle.slowed_by


@pytest.mark.parametrize("need", ["snapshot", "backlog"])
async def test_the_help_for_a_member_ends_with_its_connection(need: str, monkeypatch: pytest.MonkeyPatch) -> None:
    follower = SimpleNamespace(state=ProgressState.SNAPSHOT, recent_active=True, is_learner=False, severity=0)
    monkeypatch.setattr(Raft, "status", lambda _: SimpleNamespace(followers={2: follower}))
    monkeypatch.setattr("raftkv.node.load.SILENT_S", 3600.0)
    load = Load(new_raft(voters=(1, 2, 3)), None, FlightRecord(run=1), tick_s=0.01, has_tie_breaker=lambda: False)
    if need == "snapshot":
        load.snapshot_wanted(2)
    else:
        load.handle(PeerLoad(2, backlog_s=1.0, strain=0.0))
    assert slowed_by(load) == 2

    load.handle(PeerLost(2, "the connection was closed"))

    assert slowed_by(load) == 0
