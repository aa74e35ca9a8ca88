"""The way out of an entry that stops every member, with real processes. The entry is written into their logs."""

import re
from contextlib import closing

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import store_pb2
from raftkv.raft.ready import Save
from raftkv.raft.types import Entry, EntryKind, HardState, SavedMark
from raftkv.storage import Wal
from tests.backup.world import raftkv as command
from tests.state.machine.support import put
from tests.support import wait_for
from tests.versions.clusters import DEADLINE_S, assert_same_data, connect, identities

pytestmark = pytest.mark.long

GARBAGE = b"\xff\xff"
HALF_APPLIED = store_pb2.CommandBatch(commands=[put(b"k/half"), {"raise_version": 99}]).SerializeToString()
LATER = store_pb2.CommandBatch(commands=[put(b"k/later")]).SerializeToString()
WRITTEN = {f"k/{number}" for number in range(50)}


def log_of(cluster, name):
    wal, found = Wal.open(cluster.data_path(name) / "wal")
    wal.close()
    return found


def plant(cluster, names, data):
    """Write, kill all members, and commit an entry and a later put in the logs of some. Returns the entry's index."""
    with connect(cluster) as kv:
        for key in WRITTEN:
            kv.put(key, "v")
    cluster.kill(*cluster.names)
    logs = [log_of(cluster, name) for name in cluster.names]
    longest = max((log.entries for log in logs), key=lambda entries: (entries[-1].term, len(entries)))
    index, term = longest[-1].index + 1, max(log.hard_state.term for log in logs) + 1
    entries = (
        *longest,
        Entry(index, term, EntryKind.COMMANDS, data),
        Entry(index + 1, term, EntryKind.COMMANDS, LATER),
    )
    state = HardState(term, 0, index + 1)
    for name in names:
        wal, found = Wal.open(cluster.data_path(name) / "wal")
        with closing(wal):
            missing = tuple(entry for entry in entries if entry not in found.entries)
            wal.append([Save(SavedMark(0, index + 1, term, state), missing, state)])
            wal.sync()
    return index


def last_errors(cluster, names):
    cluster.start(names, wait=False)
    wait_for(lambda: not any(map(cluster.pid, names)), "the end of the members", timeout_s=DEADLINE_S)
    return {cluster.log_tail(name, 1)[0] for name in names}


def flags_in(error):
    return list(re.search(r"with (--skip-entry) (\S+)$", error.strip()).groups())


def add_flags(cluster, names, flags):
    for name in names:
        cluster.use_command(name, [*cluster.state.command, *flags])


def keys_of(cluster):
    with connect(cluster) as kv:
        return {item.key.decode() for item in kv.range(prefix="k/")}


@pytest.mark.parametrize("data", [GARBAGE, HALF_APPLIED], ids=["cannot be parsed", "fails halfway"])
def test_the_manual_leads_out_of_an_entry_that_stops_three_members(data):
    with LocalCluster.temporary(proxy=False) as cluster:
        cluster.up()
        names, ids = cluster.names, identities(cluster)
        index = plant(cluster, names, data)

        errors = last_errors(cluster, names)
        for error in errors:
            assert error.startswith(f"Error: cannot apply log entry {index} (")
            assert "docs/recovery.md#an-entry-stops-every-member" in error
            assert flags_in(error)[0] == "--skip-entry"
        add_flags(cluster, names, flags_in(errors.pop()))
        cluster.start()

        assert keys_of(cluster) == WRITTEN | {"k/later"}
        add_flags(cluster, ["n1"], [])
        cluster.restart("n1", "n2")  # One without the flag, and one with it.
        assert_same_data(cluster)
        assert identities(cluster) == ids


def test_a_member_that_was_behind_gets_the_skipped_entry_as_an_empty_one():
    with LocalCluster.temporary(proxy=False) as cluster:
        cluster.up()
        ahead = ["n1", "n2"]
        plant(cluster, ahead, GARBAGE)
        add_flags(cluster, ahead, flags_in(last_errors(cluster, ahead).pop()))
        cluster.start(ahead)
        cluster.stop(*ahead)
        add_flags(cluster, ahead, [])

        cluster.start()

        assert keys_of(cluster) == WRITTEN | {"k/later"}
        assert_same_data(cluster)


def test_the_data_of_a_stopped_member_is_saved_restored_and_forced_only_with_the_flag(tmp_path):
    with LocalCluster.temporary(proxy=False) as cluster:
        cluster.up()
        index = plant(cluster, ["n1"], HALF_APPLIED)
        data = cluster.data_path("n1")
        save = ("snapshot", "save", "--data-dir", data, tmp_path / "rescue.db")
        restore = ("snapshot", "restore", data / "state/data.mdb", "--skip-hash-check", "--data-dir", tmp_path / "new")

        for arguments in (save, restore):
            failed = command(*arguments)
            assert (failed.code, f"cannot apply log entry {index} (" in failed.err) == (1, True)
            flags = flags_in(failed.err)
            assert command(*arguments, *flags).code == 0
        add_flags(cluster, ["n1"], ["--force-new-cluster", *flags])
        cluster.start(["n1"])

        assert keys_of(cluster) == WRITTEN | {"k/later"}
        cluster.stop("n1")
        applied = ["--skip-entry", f"{index + 1}:00000000"]
        add_flags(cluster, ["n1"], applied)
        assert f"entry {index + 1} is already applied" in last_errors(cluster, ["n1"]).pop()
        assert f"entry {index + 1} is already applied" in command(*save, *applied).err
