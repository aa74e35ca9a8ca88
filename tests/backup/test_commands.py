"""`raftkv revert --prefix`, `history --prefix`, `doctor` and `take-over` with a running member.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby. The
doctor is the health check `raftkv doctor`. docs/glossary.md explains *jump*, *founder* and *namespace*. `backing_up`
runs a backup on a thread, and yields its `board`, the state that its threads share. `at` runs a command at the member
of a `caller`.
"""

from __future__ import annotations

import json
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.backup.archive import Archive, expired_name
from raftkv.backup.work_directory import WorkDirectory
from raftkv.cli.backup import reverting
from raftkv.lab.cluster import LocalCluster
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.pb.backup_pb2 import Timeline
from raftkv.pb.key_ranges import prefix_end
from raftkv.state.machine import StateMachine
from raftkv.storage import DataDir
from tests.backup.make_archive import KEY
from tests.backup.world import EVERYTHING, FORMAT_1, at, backing_up, caller_at, put, raftkv, wait_restored
from tests.support import wait_for

pytestmark = pytest.mark.long


def values(caller: Caller, prefix: bytes) -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in caller.call(paths.RANGE, key=prefix, range_end=prefix_end(prefix)).kvs}


def test_revert_shows_its_plan_and_puts_back_only_the_missing_keys(caller: Caller) -> None:
    lease = caller.call(paths.LEASE_GRANT, TTL=600).ID
    revision = max(put(caller, "a/gone"), put(caller, "a/changed"), put(caller, "a/lock", lease=lease))
    deleted = caller.call(paths.DELETE_RANGE, key=b"a/", range_end=b"a0").header.revision
    caller.call(paths.LEASE_REVOKE, ID=lease)
    put(caller, "a/changed", "new")

    unconfirmed = at(caller, "revert", "--prefix", "a/", revision)
    assert (unconfirmed.code, values(caller, b"a/")) == (1, {b"a/changed": b"new"})
    assert unconfirmed.out.splitlines()[:2] == ['put back    "a/gone"', 'lease ended "a/lock"']
    assert f'{deleted}  3 deleted: "a/changed", ...' in at(caller, "history", "--prefix", "a/").out

    assert at(caller, "revert", "--prefix", "a/", revision, "--yes").code == 0
    assert values(caller, b"a/") == {b"a/changed": b"new", b"a/gone": b"v"}
    assert at(caller, "revert", "--prefix", "a/", revision, "--yes", "--overwrite").code == 0
    assert values(caller, b"a/") == {b"a/changed": b"v", b"a/gone": b"v"}


def test_revert_to_the_revision_of_a_deletion_names_the_one_before(caller: Caller) -> None:
    put(caller, "e/gone")
    deleted = caller.call(paths.DELETE_RANGE, key=b"e/gone").header.revision

    assert f"the state before it is revision {deleted - 1}" in at(caller, "revert", "--prefix", "e/", deleted).out


def test_revert_revives_a_released_lock_only_on_request(caller: Caller) -> None:
    revision = put(caller, "c/lock", lease=caller.call(paths.LEASE_GRANT, TTL=600).ID)
    caller.call(paths.DELETE_RANGE, key=b"c/lock")

    skipped = at(caller, "revert", "--prefix", "c/", revision, "--yes")

    assert (skipped.out.splitlines()[0], values(caller, b"c/")) == ('has a lease "c/lock"', {})
    assert at(caller, "revert", "--prefix", "c/", revision, "--yes", "--with-leases").code == 0
    assert values(caller, b"c/") == {b"c/lock": b"v"}


def test_revert_needs_force_for_the_archive_of_another_cluster(caller: Caller, tmp_path: Path) -> None:
    (tmp_path / "key").write_text(KEY.hex())
    revert = ("revert", "--prefix", "many/", 24, "--from", FORMAT_1, "--key-file", tmp_path / "key", "--dry-run")

    refused, forced = at(caller, *revert), at(caller, *revert, "--force", "--timeline", 1)

    assert (refused.code, forced.code) == (1, 0)
    assert "has no backup of the cluster" in refused.err
    assert "revision 24, with every write from before" in forced.err


def test_revert_refuses_a_time_long_after_the_end_of_the_archive(
    caller: Caller, archive: Archive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
    monkeypatch.setattr(reverting, "time", SimpleNamespace(time=lambda: time.time() + 3600))

    result = at(caller, "revert", "--prefix", "d/", "1m ago", "--from", archive)

    assert "for this time, the archive has only revision" in result.err


def test_revert_reads_compacted_keys_from_the_archive(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        revision = max(put(caller, f"b/{number}") for number in range(60))
        before = values(caller, b"b/")
        deleted = caller.call(paths.DELETE_RANGE, key=b"b/", range_end=b"b0").header.revision
        caller.call(paths.COMPACT, revision=deleted)
        wait_restored(board, deleted)

    assert "use a backup: --from ARCHIVE" in at(caller, "revert", "--prefix", "b/", revision).err
    assert "60 deleted" in at(caller, "history", "--prefix", "b/").out
    assert at(caller, "revert", "--namespace", "b/", "--prefix", "59", revision, "--from", archive, "--yes").code == 0
    assert caller.call(paths.RANGE, key=b"b/", range_end=b"b0").kvs[0].key == b"b/59"
    assert at(caller, "revert", "--prefix", "b/", revision, "--from", archive, "--yes").code == 0
    assert values(caller, b"b/") == before


def test_revert_from_the_archive_puts_back_jobs_only_with_the_history_or_with_jobs(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        revision = put(caller, "q/jobs/0123456789abcdef-01234567")
        deleted = caller.call(paths.DELETE_RANGE, key=b"q/", range_end=b"q0").header.revision
        wait_restored(board, deleted)
    revert = ("revert", "--prefix", "q/", revision, "--from", archive)
    assert at(caller, *revert, "--dry-run").out.startswith("put back")
    caller.call(paths.COMPACT, revision=deleted)

    skipped = at(caller, *revert, "--yes")

    assert ("skipped without --with-jobs: 1" in skipped.out, values(caller, b"q/")) == (True, {})
    assert (skipped.code, "left out 1 key of jobs" in skipped.err) == (1, True)
    assert at(caller, *revert, "--dry-run").code == 0
    assert at(caller, *revert, "--with-jobs", "--without-jobs").code != 0
    assert (at(caller, *revert, "--yes", "--with-jobs").code, len(values(caller, b"q/"))) == (0, 1)


def test_revert_without_jobs_puts_back_only_the_other_keys_and_succeeds(caller: Caller) -> None:
    put(caller, "r/jobs/0123456789abcdef-01234567")
    revision = put(caller, "r/mode")
    caller.call(paths.DELETE_RANGE, key=b"r/", range_end=b"r0")

    reverted = at(caller, "revert", "--prefix", "r/", revision, "--yes", "--without-jobs")

    assert (reverted.code, list(values(caller, b"r/"))) == (0, [b"r/mode"])


def test_a_revision_that_a_jump_has_skipped_cannot_be_restored(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
        before = put(caller, "before")
        after = caller.call(paths.SKIP_REVISIONS).header.revision
        wait_restored(board, put(caller, "after"))

    done = [
        raftkv("backup", "restore", archive, "--revision", revision, "--data-dir", tmp_path / str(revision))
        for revision in (before, before + 1, after)
    ]

    assert [one.code for one in done] == [0, 1, 0]
    assert f"jumps from revision {before} to {after}" in done[1].err


def test_the_members_and_the_archive_tell_what_is_stored(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, revision := put(caller, "told"))
        wait_for(lambda: any(one.restored_revision == revision for one in caller.call(paths.NODE_REPORT).backups))

    status = raftkv("backup", "status", archive, "-w", "json")
    assert (status.code, json.loads(status.out)["restored_revision"]) == (0, revision)
    assert f"the backup in {archive} lacks at most the last" in at(caller, "doctor").out


def test_a_take_over_needs_a_dead_cluster_and_a_confirmation(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    take_over = (
        "backup",
        "take-over",
        archive,
        "--work-dir",
        tmp_path / "work",
        "--data-dir",
        tmp_path / "new",
        "--prepare-only",
    )
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, revision := put(caller, "alive"))

        alive, unconfirmed = at(caller, *take_over, "--yes"), at(caller, *take_over, "--force")

        wait_restored(board, put(caller, "still alive"))
    assert "the old cluster still has a leader" in alive.err
    assert f"(revision {revision}). Later writes might be missing" in unconfirmed.err
    assert (alive.code, unconfirmed.code, (tmp_path / "new").exists()) == (1, 1, False)


def test_a_take_over_without_the_archive_has_the_writes_in_the_spool(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    work = tmp_path / "work"
    with backing_up(archive, caller.endpoints, work) as board:
        wait_restored(board)
        (tmp_path / "archive").rename(tmp_path / "burnt")
        revision = put(caller, "spooled")
        wait_for(lambda: board.contact.stamp.revision == revision)

    flags = ("--force", "--yes", "--without-archive", "--prepare-only", "-w", "json")
    result = at(caller, "backup", "take-over", archive, "--work-dir", work, "--data-dir", tmp_path / "new", *flags)

    assert json.loads(result.out)["restored_revision"] == revision, result


def test_a_process_that_starts_while_the_archive_is_down_continues_the_spool(caller, archive, tmp_path):
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, put(caller, "shipped"))
        wait_restored(board, put(caller, "shipped"))
    (tmp_path / "archive").rename(tmp_path / "unmounted")
    (tmp_path / "archive").symlink_to("nowhere")

    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        revision, work = put(caller, "spooled"), WorkDirectory(tmp_path / "work")
        wait_for(lambda: any(segment.stamps[-1].revision == revision for segment in work.spooled()))
        (tmp_path / "unmounted").rename(tmp_path / "nowhere")
        wait_restored(board, revision)


def test_a_take_over_is_repeated_after_a_failure(caller: Caller, archive: Archive, tmp_path: Path) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board, revision := put(caller, "k" * 1000))
    take_over = ("backup", "take-over", archive, "--work-dir", tmp_path / "work", "--force", "--yes", "--prepare-only")
    (tmp_path / "file").touch()

    failed = at(caller, *take_over, "--data-dir", tmp_path / "file/new")
    repeated = at(caller, *take_over, "--data-dir", tmp_path / "new")

    assert (failed.code, repeated.code, archive.span(2).timeline.parent_revision) == (1, 0, revision), repeated
    with closing(StateMachine.open(tmp_path / "new/state")) as machine:
        assert machine.range(EVERYTHING).kvs == caller.call(paths.RANGE, EVERYTHING).kvs


def test_lost_lists_the_writes_after_the_restored_revision_and_says_what_it_lacks(
    archive: Archive, tmp_path: Path
) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, caller_at([cluster.endpoint("n1")]) as caller:
        cluster.up()
        with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
            wait_restored(board)
        flags = (cluster.data_path("n1"), "--after-revision", put(caller, "lost") - 1)
        cluster.kill("n1")

        without_revision = raftkv("backup", "lost", archive, cluster.data_path("n1"))
        of_voter = raftkv("backup", "lost", archive, *flags)
        with closing(DataDir.open(cluster.data_path("n1"), create=None)) as data_dir:
            data_dir.change_owner(replace(data_dir.identity, member_id=7))
        of_learner = raftkv("backup", "lost", archive, *flags)
        archive.begin_timeline(Timeline(cluster_id=7, founder=archive.timeline(1).founder), 1)
        archive.write(expired_name(2, 1), b"")
        after_expiry = raftkv("backup", "lost", archive, *flags)

    assert ('put "lost" "v"' in of_voter.out, "warning" in of_voter.err) == (True, False), of_voter
    assert "complete only with the disks of most of the 1 voters" in of_learner.err
    assert (without_revision.code, "--after-revision" in without_revision.err) == (1, True)
    assert ('put "lost" "v"' in after_expiry.out, "no longer has revision" in after_expiry.err) == (True, True)
