"""An entry of an archive that the cluster has applied, but that meets a bug in a replay.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
`backing_up` runs a backup on a thread, and yields its `board`, the state that its threads share. `at` runs a command
at the member of a `caller`.
"""

import re
from contextlib import closing

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.store import Store
from tests.backup.world import EVERYTHING, at, backing_up, caller_at, put, raftkv, wait_restored
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def bug(monkeypatch):
    """In this process, a put of the key `bad` fails."""
    real = Store.put

    def put_unless_bad(store, key, *more):
        assert key != b"bad", "a planted bug"
        return real(store, key, *more)

    monkeypatch.setattr(Store, "put", put_unless_bad)


@pytest.fixture
def work(caller, archive, tmp_path, monkeypatch):
    """The work directory of a backup whose standby has the key `a`, and whose archive also has `bad` and `z`."""
    caller.call(paths.DELETE_RANGE, key=b"bad")
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, put(caller, "a"))
    monkeypatch.setattr("raftkv.backup.standby.StandbyKeeper.step", lambda _: None)
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        put(caller, "bad")
        last = put(caller, "z")
        wait_for(lambda: board.status("").stored_revision >= last)
    return tmp_path / "work"


def flags_in(result):
    assert result.code == 1
    return re.search(r"cannot apply log entry .* with (--skip-entry) (\S+)$", result.err).groups()


@pytest.mark.usefixtures("bug")
@pytest.mark.parametrize("command", ["restore", "take-over"])
def test_a_restore_continues_after_the_entry_only_with_the_flag(archive, work, tmp_path, command):
    more = ("--work-dir", work, "--force", "--yes", "--prepare-only") if command == "take-over" else ()
    arguments = ("backup", command, archive, "--data-dir", tmp_path / "new", *more)

    result = raftkv(*arguments, *flags_in(raftkv(*arguments)))

    assert result.code == 0, result.err
    with closing(StateMachine.open(tmp_path / "new/state")) as machine:
        keys = {kv.key for kv in machine.range(EVERYTHING).kvs}
    assert keys & {b"a", b"bad", b"z"} == {b"a", b"z"}


@pytest.mark.usefixtures("bug", "work")
def test_a_revert_reads_beyond_the_entry_only_with_the_flag(caller, archive):
    arguments = ("revert", "--prefix", "z", "0s ago", "--from", archive, "--force", "--dry-run")

    result = at(caller, *arguments, *flags_in(at(caller, *arguments)))

    assert result.code == 0, result.err


@pytest.mark.usefixtures("bug")
def test_the_standby_continues_from_a_new_snapshot(caller, archive, tmp_path):
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, put(caller, "a"))

        wait_restored(board, put(caller, "bad"))


@pytest.mark.usefixtures("bug")
def test_lost_writes_are_listed_beyond_the_entry_only_with_the_flag(archive, tmp_path, monkeypatch):
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, caller_at([cluster.endpoint("n1")]) as caller:
        cluster.up()
        with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
            wait_restored(board)
        monkeypatch.setattr("raftkv.backup.standby.StandbyKeeper.step", lambda _: None)
        with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
            put(caller, "bad")
            last = put(caller, "z")
            wait_for(lambda: board.status("").stored_revision >= last)
        put(caller, "lost")
        put(caller, "lost, too")
        cluster.kill("n1")
        restored_revision = last - 1  # The skipped put has none.
        arguments = ("backup", "lost", archive, cluster.data_path("n1"), "--after-revision", restored_revision)

        result = raftkv(*arguments, *flags_in(raftkv(*arguments)))

    assert (result.code, 'put "lost, too" "v"' in result.out) == (0, True), result
