"""Restores from `format-1`, an archive that `make_archive.py` has written. Every later release must read it.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
"""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.backup.archive import Archive, base_name, copy_of, part_name, segment_name
from raftkv.backup.errors import Mismatch
from raftkv.backup.places import Directory
from raftkv.backup.replay import Target
from raftkv.embedded.directory import Home
from raftkv.pb import store_pb2
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from tests.backup.make_archive import KEY
from tests.backup.world import EVERYTHING, FORMAT_1, Result, raftkv, restored_keys
from tests.state.machine.support import apply

pytestmark = pytest.mark.long

OBJECTS = sorted(str(path.relative_to(FORMAT_1)) for path in FORMAT_1.rglob("*") if path.is_file())
MANY = [b"many/%02d" % number for number in range(20)]


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    (tmp_path / "key").write_text(KEY.hex())
    return shutil.copytree(FORMAT_1, tmp_path / "archive")


def backup(command: str, archive: Path, *flags: object) -> Result:
    return raftkv("backup", command, archive, "--key-file", archive.with_name("key"), *flags)


@pytest.mark.parametrize(
    ("revision", "keys"),
    [(1, []), (2, [b"a"]), (10, [b"a", b"lock", *MANY[:7]]), (24, [b"lock", *MANY]), (0, MANY)],
    ids=["base", "first put", "within an entry", "deletion", "latest"],
)
def test_format_1_restores_to_a_revision(revision: int, keys: list[bytes], tmp_path: Path) -> None:
    found = restored_keys(Archive(Directory(FORMAT_1), [KEY]), tmp_path / "state", Target(revision=revision))

    assert ([kv.key for kv in found.kvs], found.header.revision) == (keys, revision or 25)


@pytest.mark.parametrize(("flags", "ttl_s"), [((), 0), (("--keep-revision", "--keep-leases"), 600)])
def test_a_restore_fences_old_clients_by_default(
    copy: Path, tmp_path: Path, flags: tuple[str, ...], ttl_s: int
) -> None:
    result = backup("restore", copy, "--revision", 3, "--data-dir", tmp_path / "new", "-w", "json", *flags)

    revision = json.loads(result.out)["revision"]
    assert json.loads(result.out)["restored_revision"] == 3
    assert revision == 3 if flags else revision > 10**11
    with closing(StateMachine.open(tmp_path / "new/state")) as machine:
        jump = machine.records.table.pending_jump
        assert jump.revision_min == 25, "the last revision of the archive"
        jump.revision_by_clock = revision
        apply(machine, store_pb2.Command(jump=jump), caller=THE_NODE)  # As the first leader does.
        assert (machine.revision, list(machine.records.users.users)) == (revision, ["bob"])
        assert [kv.mod_revision for kv in machine.range(EVERYTHING).kvs] == [2, 3]
        assert machine.clock.next_deadline_ms - machine.clock.clock_ms >= 599_000
        (renewal,) = apply(machine, store_pb2.Command(lease_renew={"ID": 7}))
        assert ttl_s == renewal.TTL


def test_a_restore_into_a_hole_of_the_log_names_the_next_snapshot(copy, tmp_path):
    archive = Archive(Directory(copy), [KEY])
    span = archive.span(1)
    later = copy_of(span.bases[0])
    later.number, later.segment = 2, span.segment_count + 1
    later.stamp.CopyFrom(span.stamp)
    archive.place.prepare()
    archive.write(base_name(1, 2), later)
    for number in range(2, span.segment_count):
        archive.place.delete(segment_name(1, number))

    result = backup("restore", copy, "--revision", "10", "--data-dir", tmp_path / "new")

    assert "a snapshot has revision 25" in result.err


@pytest.mark.parametrize("is_missing", [False, True], ids=["damaged", "missing"])
@pytest.mark.parametrize("name", OBJECTS)
def test_verify_finds_every_object_and_a_restore_is_whole_or_names_it(
    copy: Path, tmp_path: Path, name: str, is_missing: bool
) -> None:
    (copy / name).write_bytes((copy / name).read_bytes()[:-1])
    if is_missing:
        (copy / name).unlink()

    verified = backup("verify", copy)
    result = backup("restore", copy, "--data-dir", tmp_path / "new")

    assert name in verified.out or (is_missing and name.endswith("/status"))  # A new timeline has no status either.
    assert "restored revision 25 " in result.out or name in result.err
    assert result.code == 0 or "/log/" not in name or "the last revision that can be reached is" in result.err
    assert sorted(path.name for path in tmp_path.iterdir()) == (
        [".new.restoring", "archive", "key"] if result.code else ["archive", "key", "new"]
    )


def test_a_replay_that_differs_from_the_clusters_stamp_is_refused(copy: Path, tmp_path: Path) -> None:
    archive = Archive(Directory(copy), [KEY])
    archive.place.prepare()
    span = archive.span(1)
    segment = archive.segment(span.timeline, span.segment_count)
    segment.stamps[-1].revision += 1
    archive.write(segment_name(1, span.segment_count), segment, replaces=True)

    with pytest.raises(Mismatch, match="but the cluster had 26"):
        restored_keys(archive, tmp_path / "state")


def test_status_counts_a_base_beyond_the_log_as_stored(copy: Path) -> None:
    archive = Archive(Directory(copy), [KEY])
    archive.place.prepare()
    span = archive.span(1)
    base = copy_of(span.bases[-1])
    base.number, base.stamp.index, base.stamp.revision = base.number + 1, span.end.index + 5, 30
    archive.write(base_name(1, base.number), base)
    archive.write(part_name(1, base, 0), archive.content(part_name(1, span.bases[0], 0)))

    lines, fields = backup("status", copy).out, json.loads(backup("status", copy, "-w", "json").out)

    assert lines.splitlines()[0].endswith("revision 30")
    assert fields["stored_revision"] == fields["timelines"][-1]["last_revision"] == 30


def test_the_format_table_is_the_same_as_simple(copy: Path) -> None:
    assert backup("verify", copy, "-w", "table")[:2] == (0, "every object is intact\n")


def test_a_restore_for_an_application_names_the_directory_and_socket_of_its_member(copy: Path, tmp_path: Path) -> None:
    """The command repeats the names of `Home`, which is in a higher layer."""
    home = Home.create(tmp_path / "member")

    result = backup("restore", copy, "--data-dir", home.data, "--name", "raftkv@local")

    assert f"raftkv.member({str(home.directory)!r}), whose endpoint is unix://{home.socket('kv')}\n" in result.out
