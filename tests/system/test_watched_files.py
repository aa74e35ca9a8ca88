"""Files that change apply at once, and files that hang keep their last value.

`hanging` replaces files by named pipes, which block every `open`.
"""

import asyncio
import errno
import threading
from pathlib import Path

import pytest

from raftkv.system import watched_files
from raftkv.system.watched_files import WatchedFiles, refresh, silent_files
from tests.hanging import hanging
from tests.support import wait_for


@pytest.fixture
def path(tmp_path):
    (tmp_path / "file").write_text("old")
    return tmp_path / "file"


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(watched_files, "ANSWER_S", 30)


@pytest.mark.usefixtures("patient")
async def test_refreshes_during_a_check_share_the_next_one_and_see_the_change(path):
    reads, may_end = [], threading.Event()

    def load():
        reads.append(path.read_text())
        assert len(reads) == 1 or may_end.wait(30)
        return reads[-1]

    files = WatchedFiles([path], load, always_loads=True)
    files.check(lambda: None)
    wait_for(lambda: len(reads) == 2)
    path.write_text("new")
    refreshing = asyncio.gather(*(refresh([files]) for _ in range(100)))
    await asyncio.sleep(0)
    may_end.set()
    await refreshing

    assert (files.value, reads) == ("new", ["old", "old", "new"])


def test_a_hanging_file_keeps_its_value_and_is_named_until_it_returns(path):
    files = WatchedFiles([path], path.read_text)
    with hanging(path):
        assert files.refresh() == "old"
        wait_for(lambda: str(path) in silent_files())

    wait_for(lambda: files.refresh() == "old" and str(path) not in silent_files())


def test_a_new_file_is_read_although_the_read_of_its_predecessor_still_hangs(path, tmp_path):
    files = WatchedFiles([path], path.read_text)
    with hanging(path):
        files.refresh()
        (tmp_path / "new").write_text("new")
        (tmp_path / "new").replace(path)

        wait_for(lambda: files.refresh() == "new")


@pytest.mark.usefixtures("patient")
def test_a_deleted_file_is_an_error_but_an_unreachable_file_server_is_not(path, monkeypatch):
    def stale(_):
        raise OSError(errno.ESTALE, "Stale file handle")

    files = WatchedFiles([path], path.read_text)
    path.unlink()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", stale)
        files.refresh()

    assert files.error is None
    assert files.refresh() == "old"
    assert isinstance(files.error, FileNotFoundError)


def test_a_hanging_directory_delays_only_the_first_caller_and_takes_few_threads(path, monkeypatch):
    files, stat, calls, is_back = WatchedFiles([path], path.read_text), Path.stat, [], threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(
            Path, "stat", lambda self, **options: calls.append(self) or (is_back.wait(30) and stat(self, **options))
        )
        assert files.refresh() == "old"
        wait_for(lambda: files.silent_s > watched_files.ANSWER_S)
        would_wait = [files.check(lambda: None) for _ in range(1000)]
        is_back.set()
    path.write_text("newer")

    assert not any(would_wait)
    assert len(calls) < 10
    wait_for(lambda: files.refresh() == "newer")
