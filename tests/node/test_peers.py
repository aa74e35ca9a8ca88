"""A leader counts its link as bad only if a quorum objects at the same time."""

from pathlib import Path

import pytest

from raftkv.transport.events import PeerCondition
from tests.node.support import STILL, cluster


async def test_a_withdrawn_objection_does_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(tmp_path, config=STILL) as members:
        leader, rejections, counts = members[1].node, [], []
        monkeypatch.setattr(leader.load, "link_rejected", lambda: rejections.append(True))
        leader.peers.tick(0.0)

        for node, objects in ((2, True), (2, False), (3, True), (2, True)):
            leader.peers.handle(PeerCondition(node, leader.raft.term, 0, objects=objects))
            counts.append(len(rejections))

        assert counts == [0, 0, 0, 1]
