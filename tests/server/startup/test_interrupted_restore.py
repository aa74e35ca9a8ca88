"""Restores and snapshots of stopped members that are interrupted, or that run at the same time."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.config import ServerConfig
from raftkv.errors import CorruptionError, DataDirError
from raftkv.offline.restoring import restore, snapshot_of_member
from raftkv.startup.facts import check_start, has_data
from raftkv.state.machine.export import exported
from raftkv.storage import DataDir
from tests.server.process import Servers
from tests.state.machine.support import apply, open_machine, put
from tests.support import PROGRAM_S

UNFINISHED = "has not finished: repeat raftkv snapshot restore"
COMPLETE = ["LOCK", "raftkv.json", "state", "wal"]

SIGNALLED = """
import os, pathlib, sys
from raftkv.cli.main import run

number, renames = int(sys.argv[1]), int(sys.argv[2])
rename = pathlib.Path.rename

def rename_or_signal(path, target):
    global renames
    if renames == 0:
        os.kill(os.getpid(), number)
    renames -= 1
    return rename(path, target)

pathlib.Path.rename = rename_or_signal
sys.exit(run(sys.argv[3:]))
"""
"""Runs a command, and sends itself a signal after a number of renames."""


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("backup")
    with closing(open_machine(directory / "state")) as machine:
        apply(machine, put(b"menu", b"soup"))
        with closing(machine.prepare_snapshot().stream()) as sealed:
            (directory / "backup.db").write_bytes(b"".join(exported(sealed)))
    return directory / "backup.db"


def interrupt_restore(backup: Path, data: Path, number: signal.Signals, *, renames: int = 0) -> None:
    arguments = [int(number), renames, "snapshot", "restore", backup, "--data-dir", data]
    done = subprocess.run([sys.executable, "-c", SIGNALLED, *map(str, arguments)], timeout=PROGRAM_S, check=False)
    assert done.returncode in (130, -number)


def starts_with_data(data: Path) -> bool:
    check_start(ServerConfig(data_dir=data))
    return has_data(data)


def names_in(directory: Path) -> list[str]:
    return sorted(os.listdir(directory))


@pytest.mark.rotated
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
@pytest.mark.parametrize(("exists", "renames"), [(False, 0), (True, 3)], ids=["new directory", "while moving up"])
def test_an_interrupted_restore_prevents_the_start_until_it_is_repeated(
    backup: Path, tmp_path: Path, number: signal.Signals, exists: bool, renames: int
) -> None:
    data = tmp_path / "data"
    if exists:
        data.mkdir()
    interrupt_restore(backup, data, number, renames=renames)
    assert bool(list(tmp_path.rglob("data.mdb"))) == (number is signal.SIGKILL)

    with pytest.raises(DataDirError, match=UNFINISHED):
        starts_with_data(data)
    restore(backup, ServerConfig(data_dir=data))

    assert starts_with_data(data)
    assert (names_in(tmp_path), names_in(data)) == (["data"], COMPLETE)


@pytest.mark.parametrize("mark", [".data.restoring", ".data.restoring-k2j_8x0q", "data/.volume.restoring-k2j_8x0q"])
def test_scratch_directories_in_other_places_and_of_earlier_releases_count_too(
    backup: Path, tmp_path: Path, mark: str
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    (tmp_path / mark / "state").mkdir(parents=True)

    with pytest.raises(DataDirError, match=UNFINISHED):
        starts_with_data(data)
    restore(backup, ServerConfig(data_dir=data))

    assert (names_in(tmp_path), names_in(data)) == (["data"], COMPLETE)


@pytest.mark.long
def test_raftkv_serve_refuses_an_unfinished_restore_in_one_line(servers: Servers) -> None:
    (servers.directory / "data/.restoring").mkdir(parents=True)

    assert UNFINISHED in servers.run("--data-dir", "data").refusal()


@pytest.mark.long
def test_raftkv_member_refuses_an_unfinished_restore(tmp_path: Path) -> None:
    (tmp_path / "node/.restoring").mkdir(parents=True)

    with pytest.raises(raftkv.MemberStartError, match=UNFINISHED):
        raftkv.member(tmp_path, linger=0)


def test_a_member_with_data_starts_beside_the_remains_of_a_restore(backup: Path, tmp_path: Path) -> None:
    restore(backup, ServerConfig(data_dir=tmp_path))
    (tmp_path / ".data.restoring-k2j_8x0q").mkdir()

    assert starts_with_data(tmp_path)


def test_a_repeated_restore_that_is_refused_still_prevents_the_start(tmp_path: Path) -> None:
    (tmp_path / ".data.restoring").mkdir()
    (tmp_path / "wrong.db").write_bytes(b"no snapshot")

    with pytest.raises(CorruptionError):
        restore(tmp_path / "wrong.db", ServerConfig(data_dir=tmp_path / "data"))

    with pytest.raises(DataDirError, match=UNFINISHED):
        starts_with_data(tmp_path / "data")


def test_a_restore_does_not_take_the_log_of_a_member_for_its_own_remains(backup: Path, tmp_path: Path) -> None:
    restore(backup, ServerConfig(data_dir=tmp_path))
    (tmp_path / "raftkv.json").unlink()
    (tmp_path / ".restoring").mkdir()

    with pytest.raises(DataDirError, match="exists and holds state"):
        restore(backup, ServerConfig(data_dir=tmp_path))

    assert names_in(tmp_path / "wal")


@pytest.mark.parametrize("exists", [False, True], ids=["new directory", "existing directory"])
def test_a_second_restore_is_refused_while_the_first_one_runs(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, exists: bool
) -> None:
    config = ServerConfig(data_dir=tmp_path / "data")
    if exists:
        config.data_dir.mkdir()

    def restore_again(*_: object) -> None:
        monkeypatch.undo()
        with pytest.raises(DataDirError, match=r"another restore of .* is running"):
            restore(backup, config)

    monkeypatch.setattr(DataDir, "change_owner", restore_again)
    restore(backup, config)

    assert (names_in(tmp_path), names_in(config.data_dir)) == (["data"], COMPLETE)


def test_a_snapshot_of_a_member_removes_only_the_copies_of_killed_runs(backup: Path, tmp_path: Path) -> None:
    restore(backup, ServerConfig(data_dir=tmp_path / "data"))
    (tmp_path / ".snapshot-20260101/photos").mkdir(parents=True)
    with snapshot_of_member(tmp_path / "data", tmp_path):
        (running,) = (path.parent for path in tmp_path.glob(".snapshot-*/data.mdb"))
        shutil.copytree(running, tmp_path / ".snapshot-k2j_8x0q", ignore=shutil.ignore_patterns("*.mdb"))
        (tmp_path / ".snapshot-k2j_8x0q/data.mdb").write_bytes(b"half")

        with snapshot_of_member(tmp_path / "data", tmp_path):
            assert (running / "data.mdb").exists()

    assert names_in(tmp_path) == [".snapshot-20260101", "data"]
