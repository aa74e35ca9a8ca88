"""Wrong data on a minority does not stop the others.

The leader compares the members' hashes, and a *suspect* is a member whose data may be wrong. docs/glossary.md explains
*spare*.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from raftkv.errors import DataLoss, Unavailable
from raftkv.pb import rpc_pb2
from raftkv.server.background.corruption import CorruptionCheck, Hash, alarms_to_obey, suspects
from raftkv.server.background.outvoted import withdraw_while_outvoted
from raftkv.server.background.revision_check import read_revision
from raftkv.state.machine.alarms import Alarm
from tests.node.support import NO_TICKS_CONFIG, cluster
from tests.raft.cluster import voters
from tests.support import eventually


async def check(members, ask) -> set[int]:
    return await CorruptionCheck(
        members[1].node, interval_s=lambda: 0, ask=ask, ask_revision=lambda one: read_revision(members[one].node)
    ).check()


def test_spares_that_are_down_make_no_healthy_voter_a_suspect() -> None:
    findings = {1: Hash(7, (9, -1)), 2: Hash(7, (9, -1)), 3: Hash(8, (9, -1))}

    assert suspects(findings, voters(1, 2, 3, learners=[4, 5])) == {3}


async def test_a_suspect_serves_again_when_a_quorum_confirms_its_data(tmp_path: Path) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader, hashes = members[1], {1: 7, 3: 8}

        async def ask(member: int, *_: object) -> rpc_pb2.HashKVResponse:
            if member not in hashes:
                raise Unavailable("it is down")
            header = rpc_pb2.ResponseHeader(member_id=member, cluster_id=leader.node.cluster_id)
            return rpc_pb2.HashKVResponse(header=header, hash=hashes[member])

        async def refusing() -> list[int]:
            await check(members, ask)
            return [
                number for number, one in members.items() if alarms_to_obey(leader.machine.records.alarms, one.node)
            ]

        assert await refusing() == [1, 2, 3]
        hashes[2] = 7
        assert await refusing() == [3]


@pytest.mark.parametrize(
    ("quick", "slow", "expected"),
    [
        pytest.param([7, 7, 7], None, set(), id="equal"),
        pytest.param([7, 7, DataLoss("damaged")], None, {3}, id="damaged"),
        pytest.param([7, 7, 8], [5, 5, 6], {3}, id="different"),
        pytest.param([7, 7, Unavailable("it is down")], None, set(), id="left out"),
    ],
)
async def test_a_comparison_uses_hash_kv_only_if_it_must(tmp_path: Path, quick, slow, expected, caplog) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        node = members[1].node

        async def ask(member: int, _revision: int, _timeout_s: float, method: str) -> rpc_pb2.HashKVResponse:
            answer = (quick if method == "CheckData" else slow)[member - 1]
            if isinstance(answer, Exception):
                raise answer
            header = rpc_pb2.ResponseHeader(member_id=member, cluster_id=node.cluster_id)
            return rpc_pb2.HashKVResponse(header=header, hash=answer)

        assert await check(members, ask) == expected
        assert ("was not compared" in caplog.text) == isinstance(quick[2], Unavailable)


async def test_a_leader_with_wrong_data_hands_over(tmp_path: Path) -> None:
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        alarms = (Alarm(rpc_pb2.CORRUPT, 1, by_itself=True),)

        following = asyncio.create_task(withdraw_while_outvoted(members[1].node, lambda: alarms, lambda _: None))

        await eventually(lambda: members[1].raft.leader in (2, 3))
        following.cancel()
