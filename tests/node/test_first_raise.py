"""A leader raises a low cluster version before it appends any other command.

The *raise* is the log entry that sets a higher cluster version, which enables newer features.
"""

import pytest

from raftkv.node.leader_entry import LeaderEntry
from raftkv.raft import ProposalDropped, Raft
from raftkv.version import CLUSTER_VERSION_MIN
from tests.node.support import FAST_TICKS_CONFIG, NO_TICKS_CONFIG, cluster, member, run_pending_callbacks, submitted
from tests.support import eventually


def kinds(this):
    return [command.WhichOneof("operation") for batch in this.batches() for command in batch.commands]


async def test_the_raise_comes_before_a_write_that_has_waited_for_the_election(tmp_path):
    async with member(tmp_path, config=NO_TICKS_CONFIG, cluster_version=1) as only:
        write = submitted(only, b"k" * 1000)  # Version 1 would refuse so long a key.
        only.campaign()

        (response,) = await write

        assert (kinds(only), response.header.revision) == (["raise_version", "put"], 2)
        assert only.machine.records.cluster_version == CLUSTER_VERSION_MIN


async def test_a_leader_at_the_lowest_supported_version_appends_no_raise(tmp_path):
    async with member(tmp_path, cluster_version=CLUSTER_VERSION_MIN) as only:
        await only.put(b"k")

        assert kinds(only) == ["put"]


@pytest.mark.parametrize("writer", [1, 2], ids=["its own write", "a forwarded write"])
async def test_a_dropped_raise_is_repeated_and_no_write_overtakes_it(tmp_path, monkeypatch, writer):
    append, drops = LeaderEntry.append, []

    def drop(*_):
        drops.append(None)
        raise ProposalDropped("too much data is uncommitted")

    def append_but_dropped(entry, command):
        with monkeypatch.context() as patch:
            patch.setattr(Raft, "propose", drop)
            append(entry, command)

    monkeypatch.setattr(LeaderEntry, "append", append_but_dropped)
    async with cluster(tmp_path, config=FAST_TICKS_CONFIG, cluster_version=1) as members:
        write = submitted(members[writer], b"k")
        await run_pending_callbacks()
        drops.clear()
        await eventually(lambda: len(drops) > 10)
        assert kinds(members[1]) == []

        monkeypatch.undo()

        await write
        assert kinds(members[1])[:2] == ["raise_version", "put"]
