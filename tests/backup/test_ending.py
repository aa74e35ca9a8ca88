"""The orderly end of a backup process, and its reports to a person or an application.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
`backing_up` runs a backup on a thread, and yields its `board`, the state that its threads share.
"""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

import raftkv as library
from raftkv.backup import process, source
from raftkv.backup.archive import Archive
from raftkv.backup.board import Board
from raftkv.backup.errors import BackupError
from raftkv.backup.standby import StandbyKeeper
from raftkv.backup.work_directory import WorkDirectory
from raftkv.embedded.backup import keep_backup
from raftkv.embedded.directory import Home
from raftkv.errors import DataDirError, PermissionDenied
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.pb.backup_pb2 import Position, Timeline
from raftkv.storage import DataDir
from tests.backup.world import backing_up, caller_at, put, raftkv, restored_keys, wait_problem, wait_restored
from tests.support import PROGRAM_S, wait_for

pytestmark = pytest.mark.long


def test_an_orderly_end_stores_a_first_base_and_the_last_write(
    caller: Caller, archive: Archive, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work", interval_s=3600) as board:
        revision = put(caller, "last")
        board.is_ending = True
        assert board.stopping.wait(PROGRAM_S)

    assert restored_keys(archive, tmp_path / "state").header.revision == revision
    assert "might be missing" not in caplog.text


def test_a_failing_backup_says_so_at_its_end_and_withdraws_its_problems(
    caller: Caller, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "END_FAILING_S", 0.0)
    archive = Archive.at(str(tmp_path / "no/such"))
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_problem(board, "No such file")
        board.is_ending = True
        assert board.stopping.wait(PROGRAM_S)

    assert f"the last writes might be missing from {archive}: {archive}: No such file" in caplog.text
    assert [list(one.problems) for one in caller.call(paths.NODE_REPORT).backups if one.archive == str(archive)] == [[]]


def test_a_standby_that_was_taken_over_does_not_work_again_with_the_old_cluster(
    caller: Caller, archive: Archive, tmp_path: Path
) -> None:
    with backing_up(archive, caller.endpoints, tmp_path / "work") as board:
        wait_restored(board)
    board = Board(span=archive.span(1))
    keeper = StandbyKeeper(archive, work := WorkDirectory(tmp_path / "work"), board)
    keeper.step()
    with work.locked("take-over"):
        keeper.step()
    flags = ("--work-dir", work.path, "--data-dir", tmp_path / "new", "--force", "--yes", "--prepare-only")

    result = raftkv("backup", "take-over", archive, *flags)

    assert "raftkv backup run again, with its endpoints" in result.out
    with pytest.raises(BackupError, match="the standby was taken over"):
        keeper.step()
    keeper.close()


def test_a_refused_read_names_the_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_request: object) -> None:
        raise PermissionDenied("etcdserver: permission denied")

    monkeypatch.setattr(Caller, "call", refuse)
    monkeypatch.setattr(Caller, "ask", refuse)
    monkeypatch.setattr(Caller, "reachable", lambda caller, _refusals: caller.in_turn())
    with caller_at([f"unix://{tmp_path}/none"]) as caller:
        members = source.Source(caller)
        for read in (members.present, lambda: members.read(Timeline(), Position(), 0)):
            with pytest.raises(BackupError, match="the role raftkv-backup"):
                read()


def test_a_short_program_is_backed_up_and_is_warned_after_a_restore(
    archive: Archive, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with library.member(tmp_path / "member", backup=str(archive), linger=0) as kv:
        kv.put("last", "write")
        with pytest.raises(DataDirError, match="stop the member first"), DataDir.held(tmp_path / "member/node"):
            pass

    (tmp_path / "restored").mkdir(mode=0o700)
    result = raftkv("backup", "restore", archive, "--data-dir", tmp_path / "restored/node", "--name", "raftkv@local")
    with library.member(tmp_path / "restored", backup=str(archive), linger=0) as kv:
        assert [item.key for item in kv.range(prefix="last")] == [b"last"]

    assert ("raftkv.member(" in result.out, "backup new-timeline" in result.out) == (True, True), result
    assert "make this cluster the latest backup with raftkv backup new-timeline" in caplog.text


def test_the_variable_for_the_key_file_encrypts_the_backup_of_an_application(
    archive: Archive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text("ab" * 32)
    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_BACKUP_KEY_FILE", str(tmp_path / "key"))
        with library.member(tmp_path / "member", backup=str(archive), linger=0) as kv:
            kv.put("secret", "value")

    assert "is encrypted" in str(raftkv("backup", "status", archive))


def test_an_application_is_warned_of_a_backup_that_cannot_start(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    backup = [str(tmp_path / "archive"), "--key-file", str(tmp_path / "missing")]

    with library.member(tmp_path / "member", backup=backup, linger=0) as kv:
        kv.put("still", "works")

    assert "has a problem: cannot read the key file" in caplog.text


def test_the_last_writes_are_stored_if_the_member_ends_before_the_backup_is_started_again(
    archive: Archive, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    backup = [str(archive), "--key-file", str(tmp_path / "key")]

    with library.member(tmp_path / "member", backup=backup, linger=0) as kv:
        wait_for(lambda: "cannot read the key file" in caplog.text)
        (tmp_path / "key").write_text("ab" * 32)
        revision = kv.put("last", "write").revision

    assert Archive.at(str(archive), key_file=str(tmp_path / "key")).span(1).last_revision == revision


@pytest.mark.parametrize("is_failing", [True, False], ids=["after a problem", "at the start"])
async def test_a_member_reads_from_the_log_of_its_backup_that_it_works(
    caller: Caller, tmp_path: Path, is_failing: bool
) -> None:
    mount = tmp_path / "mount" if is_failing else tmp_path
    arguments = [str(mount / "archive"), "--endpoints", caller.endpoints[0]]
    problems: asyncio.Queue[str] = asyncio.Queue()

    backup = asyncio.create_task(keep_backup(Home(tmp_path), arguments, problems.put_nowait))
    try:
        async with asyncio.timeout(PROGRAM_S):
            while is_failing and "No such file" not in await problems.get():
                pass
            mount.mkdir(exist_ok=True)
            while await problems.get():
                pass
    finally:
        backup.cancel()
        await asyncio.wait([backup])


def test_an_orderly_end_finishes_the_work_that_is_overdue(caller, archive, tmp_path):
    for _ in range(3):
        began = time.time()
        with backing_up(archive, caller.endpoints, tmp_path / "work", base_every_s=0.01, verify_every_s=0.01) as board:
            board.is_ending = True
            assert board.stopping.wait(PROGRAM_S)

    assert min(archive.span(1).bases[-1].stamp.end, archive.span(1).status.verified_at) > began - 0.01
