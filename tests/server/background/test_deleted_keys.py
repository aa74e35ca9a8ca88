"""A member finds many deleted keys without a request, and leaves a few alone."""

import asyncio
from contextlib import closing

from raftkv.server.background import deleted_keys
from raftkv.state.auth import ANONYMOUS
from tests.node.support import TIMEOUT_S, cluster, commands
from tests.state.machine.support import apply, delete, open_machine, put
from tests.support import eventually


async def test_a_member_scans_its_index_only_after_many_deletions(tmp_path, monkeypatch):
    monkeypatch.setattr(deleted_keys, "DELETIONS_MIN", 100)
    monkeypatch.setattr(deleted_keys, "POLL_INTERVAL_S", 0.001)
    async with cluster(tmp_path, voters=[1]) as members:
        node, machine = members[1].node, members[1].machine
        finding = asyncio.create_task(deleted_keys.keep_finding_deleted_keys(node, machine))
        writes = [*(put(b"k%02d" % number) for number in range(100)), delete(b"k01", b"l")]

        await node.submit(commands(*writes), len(writes), timeout_s=TIMEOUT_S, caller=ANONYMOUS)
        await asyncio.sleep(0.05)
        assert machine.inspect(lambda store: store.derived.sparse_ranges.starts) == []
        await node.submit(commands(delete(b"k00")), 1, timeout_s=TIMEOUT_S, caller=ANONYMOUS)

        await eventually(lambda: machine.deletions_unscanned == 0)
        assert machine.inspect(lambda store: store.derived.sparse_ranges.starts) == [b""]
        finding.cancel()


def test_the_deletions_from_before_a_start_count_as_unscanned(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, *(put(b"k%02d" % number) for number in range(100)), delete(b"k", b"l"))

    with closing(open_machine(tmp_path)) as machine:
        assert machine.deletions_unscanned == 100
