"""A member with another revision is found, also on a quiet store, and one that is only behind is not."""

import asyncio

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster, probe
from raftkv.server.background import revision_check
from raftkv.server.background.revision_check import drifted, find_drifted, read_revision
from tests.node.support import NO_TICKS_CONFIG, cluster
from tests.raft.cluster import voters
from tests.server.services.test_maintenance import falsify_last_write
from tests.support import wait_for


@pytest.mark.parametrize(
    ("voter_count", "first", "second", "expected"),
    [
        pytest.param(3, [9, 9, 9], [9, 9, 9], set(), id="equal"),
        pytest.param(3, [9, 9, 8], [9, 9, 8], {3}, id="lower"),
        pytest.param(3, [9, 8, 8], [9, 8, 8], {1}, id="higher"),
        pytest.param(3, [5, 7, 9], [12, 9, 10], set(), id="busy"),
        pytest.param(3, [50, 52, 9], [55, 54, 12], {3}, id="busy, and lower"),
        pytest.param(3, [5, 7, 9], [8, 9, 10], set(), id="busy, and one word against another"),
        pytest.param(3, [9, 8], [9, 8], set(), id="the deciding voter does not respond"),
        pytest.param(2, [9, 8], [9, 8], {1, 2}, id="no majority exists"),
        pytest.param(1, [9, 8, 8], [9, 8, 8], {2, 3}, id="learners outvote nobody"),
    ],
)
def test_a_quorum_decides_whose_revision_is_wrong(voter_count, first, second, expected):
    membership = voters(*range(1, voter_count + 1), learners=range(voter_count + 1, 4))

    assert drifted(dict(enumerate(first, 1)), dict(enumerate(second, 1)), membership) == expected


async def test_a_member_that_is_cut_off_and_behind_is_not_accused(tmp_path, monkeypatch):
    monkeypatch.setattr(revision_check, "READ_S", 0.5)
    async with cluster(tmp_path) as members:
        members[1].network.isolate(3)
        await members[1].put(b"missed")

        found = await find_drifted(members[1].node, lambda member: read_revision(members[member].node))

        assert members[3].machine.revision < members[1].machine.revision
        assert found == set()


async def test_writes_during_the_comparison_make_nobody_a_suspect(tmp_path, caplog):
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        turn = asyncio.Lock()

        async def ask(member):
            async with turn:
                await members[1].put(b"busy")
                return await read_revision(members[member].node)

        assert await find_drifted(members[1].node, ask) == set()
        assert "different revisions" not in caplog.text


@pytest.mark.long
def test_a_member_that_lacks_the_last_write_of_a_quiet_store_is_found_and_rebuilt(tmp_path):
    flags = ["--corrupt-check-time", "2s"]
    with LocalCluster.create(tmp_path / "cluster", nodes=3, proxy=False, flags=flags, with_reaper=True) as nodes:
        nodes.up()
        with raftkv.connect(list(nodes.endpoints.values()), timeout=20.0) as kv:
            kv.put("missed", "1")
        wait_for(lambda: len(set(probe.hashes(nodes.endpoints).values())) == 1, "equal hashes")
        nodes.stop("n3")
        falsify_last_write(nodes.data_path("n3") / "state", b"missed", None)

        nodes.start(["n3"], wait=False)

        def logged():
            return "".join(nodes.log_path(name).read_text() for name in nodes.endpoints)

        wait_for(lambda: "n3 differs from" in logged(), "the leader finds n3")
        with raftkv.connect(nodes.endpoint("n3"), timeout=60.0) as kv:
            wait_for(lambda: kv.get("missed"), "n3 has the data of the others")
        assert "n1 differs from" not in logged()
        assert "n2 differs from" not in logged()
