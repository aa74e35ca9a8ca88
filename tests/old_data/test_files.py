"""The databases, logs and snapshots of every release have the recorded contents. No node runs in these tests.

`upkeep` does the state machine's deferred work, such as compaction.
"""

from contextlib import closing

import pytest

from raftkv.state.machine import StateMachine
from raftkv.state.machine.restoring import copy_state, snapshot_status
from raftkv.state.mvcc.checking import contains_index
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.storage import OS_FILES
from raftkv.storage.recovery import replay
from tests.old_data.files import keys_in, releases_with, unpack

pytestmark = [pytest.mark.long, pytest.mark.each_python, pytest.mark.parametrize("release", releases_with("keys"))]


@pytest.mark.parametrize("cluster", ["lagging", "never-run"])
def test_members_with_different_applied_indexes_end_with_the_same_data(tmp_path, release, cluster):
    expected = unpack(release, tmp_path, cluster)[cluster]
    log = replay(OS_FILES, tmp_path / cluster / "n1/wal").state.entries
    members = list((tmp_path / cluster).iterdir())
    applied, hashes = set(), set()

    for member in members:
        with closing(StateMachine.open(member / "state")) as machine:
            applied.add(machine.applied_index)
            machine.apply([entry for entry in log if entry.index > machine.applied_index])
            while machine.upkeep.do_some():
                pass
        with closing(StateMachine.open(member / "state")) as machine:
            assert (machine.revision, keys_in(machine)) == (expected["revision"], expected["keys"])
            hashes.add(machine.hash_kv())

    assert len(applied) == len(members), "the members were to begin at different entries"
    assert len(hashes) == 1


def test_a_snapshot_has_the_same_hash_before_and_after_its_conversion(tmp_path, release):
    expected = unpack(release, tmp_path, "snapshot.db")["saved"]
    saved = (tmp_path / "snapshot.db").read_bytes()
    (tmp_path / "state").mkdir()

    summary = snapshot_status(tmp_path / "snapshot.db").summary
    copy_state(tmp_path / "snapshot.db", tmp_path / "state", skip_hash_check=False)

    with closing(StateMachine.open(tmp_path / "state")) as machine:
        assert (keys_in(machine), machine.hash_kv().hash) == (expected["keys"], summary.hash)
    assert not contains_index(tmp_path / "state" / DATA_FILE)
    assert (tmp_path / "snapshot.db").read_bytes() == saved
