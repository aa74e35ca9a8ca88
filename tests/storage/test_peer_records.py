"""Records of the peers' data: a peer with other or older data is refused, and the records survive a crash.

The *data ID* identifies a data directory, and *runs* counts its starts. An incarnation is the number of a node's
start.
"""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.errors import CorruptionError, PeerDataError
from raftkv.storage import DataDir, DataMark, Identity, PeerRecords
from tests.storage.faulty_files import Crash, FaultyFiles
from tests.support import copy_data_dir

NODE = Path("/var/n1.raftkv")
KNOWN = DataMark(data_id=7, incarnation=3, run_id=30)


def new_disk() -> FaultyFiles:
    files = FaultyFiles()
    files.mkdir(NODE)
    return files


def test_reopening_a_data_directory_keeps_the_data_id_and_counts_runs(tmp_path: Path) -> None:
    marks = []
    for _ in range(2):
        data = DataDir.open(tmp_path / "n1", create=Identity(1, 2, "n1"))
        marks.append(data.mark)
        data.close()

    assert marks[0].data_id == marks[1].data_id != 0
    assert [mark.incarnation for mark in marks] == [1, 2]
    assert marks[0].run_id != marks[1].run_id


@pytest.mark.parametrize(
    "mark",
    [KNOWN, DataMark(data_id=7, incarnation=4, run_id=40), DataMark(data_id=7, incarnation=9, run_id=90)],
    ids=["the same run", "the next run", "a later run"],
)
def test_a_peer_with_the_same_data_is_accepted(mark: DataMark) -> None:
    files = new_disk()
    PeerRecords(NODE, files=files).record_identity(5, KNOWN)

    records = PeerRecords(NODE, files=files)
    records.record_identity(5, mark)

    assert PeerRecords(NODE, files=files).mark_of(5) == mark


@pytest.mark.parametrize(
    ("mark", "says"),
    [
        (DataMark(data_id=8, incarnation=1, run_id=31), "lost its data"),
        (DataMark(data_id=8, incarnation=9, run_id=31), "lost its data"),
        (DataMark(data_id=7, incarnation=2, run_id=31), "older copy"),
        (DataMark(data_id=7, incarnation=3, run_id=31), "older copy"),
    ],
)
def test_a_peer_with_replaced_or_older_data_is_refused(mark: DataMark, says: str) -> None:
    """A member whose disk was emptied still has its id. If it could vote again, acknowledged writes could be lost."""
    files = new_disk()
    PeerRecords(NODE, files=files).record_identity(5, KNOWN)

    records = PeerRecords(NODE, files=files)
    with pytest.raises(PeerDataError, match=says):
        records.record_identity(5, mark)

    assert records.mark_of(5) == KNOWN
    records.record_identity(6, mark)


@pytest.mark.parametrize("starts", [1, 2, 20])
def test_an_older_copy_is_refused_however_often_it_is_started(tmp_path: Path, starts: int) -> None:
    def started(path: Path) -> DataDir:
        with closing(DataDir.open(path, create=Identity(1, 5, "n5"))) as data:
            return data

    started(tmp_path / "real")
    copy_data_dir(tmp_path / "real", tmp_path / "copy")
    records = PeerRecords(tmp_path)
    records.record_identity(5, started(tmp_path / "real").mark)

    *_, copy = (started(tmp_path / "copy") for _ in range(starts))

    with pytest.raises(PeerDataError, match="older copy"):
        records.record_identity(5, copy.mark, copy.earlier_run_ids)
    *_, real = (started(tmp_path / "real") for _ in range(starts))
    records.record_identity(5, real.mark, real.earlier_run_ids)


def test_recorded_peers_survive_a_power_cut_at_any_operation() -> None:
    later = DataMark(data_id=7, incarnation=4, run_id=40)
    for crash_at in range(1, 100):
        files = new_disk()
        PeerRecords(NODE, files=files).record_identity(5, KNOWN)
        files.crash_at = files.operations + crash_at
        try:
            PeerRecords(NODE, files=files).record_identity(5, later)
        except Crash:
            found = PeerRecords(NODE, files=files.after_crash(random.Random(crash_at)))
            assert found.mark_of(5) == KNOWN or found.mark_of(5) == later, f"crash at operation {crash_at}"
        else:
            return
    raise AssertionError("the crash never came to the end of it")


def test_damaged_peer_records_stop_the_node(tmp_path: Path) -> None:
    PeerRecords(tmp_path).record_identity(5, KNOWN)
    file = tmp_path / "peers.json"
    text = file.read_text()
    file.write_text(text.replace('"incarnation": 3', '"incarnation": 2'))

    with pytest.raises(CorruptionError, match=r"peers\.json is damaged"):
        PeerRecords(tmp_path)


def test_the_urls_of_peers_are_stored_with_their_identities() -> None:
    files = new_disk()
    PeerRecords(NODE, files=files).record_identity(5, KNOWN)

    PeerRecords(NODE, files=files).record_urls({"n2": ["http://10.0.0.2:2380"]})

    again = PeerRecords(NODE, files=files)
    assert again.urls == {"n2": ["http://10.0.0.2:2380"]}
    assert again.mark_of(5) == KNOWN


def test_a_file_with_very_many_urls_is_read_completely() -> None:
    """A damaged file costs the member its data, and a client can give a member as many URLs as fit into a request."""
    files = new_disk()
    urls = {"n2": [f"http://10.0.0.2:{port}" for port in range(1, 60_000)]}

    PeerRecords(NODE, files=files).record_urls(urls)

    assert PeerRecords(NODE, files=files).urls == urls


def test_only_records_of_removed_members_are_deleted() -> None:
    files = new_disk()
    records = PeerRecords(NODE, files=files)
    for member in (5, 6):
        records.record_identity(member, KNOWN)

    records.forget([5, 9])
    before = files.operations
    records.forget([5, 9])

    assert files.operations == before, "nothing is left to write"
    again = PeerRecords(NODE, files=files)
    assert again.mark_of(6) == KNOWN
    assert again.mark_of(5) is None
