"""A node's conclusions from the events of its links to peers.

A follower *objects* to a leader whose link is much slower than the others. A link is *short* if its round trip is
small.
"""

from pathlib import Path

import pytest

from raftkv.raft import Raft
from raftkv.transport.events import PeerCondition, PeerConnected, PeerLost, RoundTripMeasured
from tests.node.support import NO_TICKS_CONFIG, cluster


async def test_a_withdrawn_objection_does_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader, rejections, counts = members[1].node, [], []
        monkeypatch.setattr(leader.load, "link_rejected", lambda: rejections.append(True))
        leader.peers.tick(0.0)

        for node, objects in ((2, True), (2, False), (3, True), (2, True)):
            leader.peers.handle(PeerCondition(node, leader.raft.term, 0, objects=objects))
            counts.append(len(rejections))

        assert counts == [0, 0, 0, 1]


@pytest.mark.parametrize("end", [PeerLost(2), PeerConnected(2), RoundTripMeasured(2, 0.02)], ids=repr)
async def test_the_core_takes_a_link_for_short_only_while_its_stream_is(tmp_path, monkeypatch, end) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader, reports = members[1].node, []
        monkeypatch.setattr(Raft, "set_short_links", lambda raft, nodes: raft is leader.raft and reports.append(nodes))

        for event in (RoundTripMeasured(2, 0.0, is_short=True), end):
            leader.load.handle(event)
            leader.peers.handle(event)

        assert reports == [{2}, set()]
