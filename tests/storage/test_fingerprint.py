"""A copy of a data directory is told from the original, whichever tool has put it back.

The *fingerprint* is the inode and the times of a file, which no copy keeps. A *timeline* is the ID of the history
since the last restore.
"""

import errno
import os
import subprocess
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from raftkv.storage import fingerprint
from raftkv.storage.files import OsFileSystem
from raftkv.storage.fingerprint import Fingerprint, Traits
from tests.support import wait_for

RUN_IDS = count(1)
TIMELINE = 2**64 - 1


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def start(data, timeline=0):
    """Return the fingerprint as the start has found it."""
    found = Fingerprint(data, next(RUN_IDS))
    found.take(timeline)
    return found


def shell(data, line):
    """The clock of a file system advances in steps, and a test is faster than those."""
    probe = data.with_name("probe")
    probe.touch()
    before = probe.stat().st_ctime_ns
    wait_for(lambda: probe.touch() or probe.stat().st_ctime_ns > before)
    subprocess.run(line, shell=True, check=True, cwd=data.parent)


WAYS_BACK = {
    "cp into a new directory": "rm -r data && cp -a saved data",
    "cp over the files": "cp -a saved/. data",
    "cp without times": "cp -r saved/. data",
    "tar over the files": "tar -C saved -c . | tar -C data -x",
    "tar into an emptied volume": "rm -r data/* && tar -C saved -c . | tar -C data -x",
    "mv of the copy": "rm -r data && mv saved data",
    "a tool that drops empty files": "rm -r data && cp -a saved data && find data -type f -empty -delete",
}


@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
@pytest.mark.parametrize("line", WAYS_BACK.values(), ids=WAYS_BACK)
def test_a_copy_is_found_once(data, line, is_running):
    running = start(data)
    shell(data, "cp -a data saved")
    running.rename() if is_running else start(data)

    shell(data, line)

    assert [start(data).is_copy for _ in range(2)] == [True, False]


@pytest.mark.parametrize("has_birth_times", [True, False])
@pytest.mark.parametrize(
    "line", ["true", f"chown -R {os.geteuid()} data", "chmod -R g+rwX data", "mv data x && mv x data", "cp -a data x"]
)
def test_the_original_is_no_copy(data, line, has_birth_times, monkeypatch):
    if not has_birth_times:
        monkeypatch.setattr(fingerprint, "birth_time_us", lambda _: 0)
    assert not start(data).is_copy

    shell(data, line)

    assert not start(data).is_copy


@pytest.mark.parametrize(
    ("before", "after", "is_same"),
    [
        pytest.param(Traits(1, 10, 5), Traits(2, 11, 5), True, id="new inode numbers, and chown"),
        pytest.param(Traits(1, 10, 5), Traits(1, 11, 11), False, id="a copy that reuses the inode"),
        pytest.param(Traits(1, 10, 0), Traits(1, 10, 5), True, id="a kernel that has learned birth times"),
        pytest.param(Traits(1, 10, 5), Traits(1, 11, 0), True, id="a sandbox without them"),
        pytest.param(Traits(1, 10, 0), Traits(2, 10, 0), True, id="new inode numbers without birth times"),
        pytest.param(Traits(1, 10, 0), Traits(2, 11, 0), False, id="a copy without birth times"),
    ],
)
def test_a_file_is_recognized_by_the_traits_that_its_file_system_keeps(before, after, is_same):
    assert before.is_same_file(after) is is_same


def test_a_timeline_is_kept_until_a_rename(data):
    start(data, TIMELINE)

    second = start(data, TIMELINE)
    second.rename()

    assert (second.timeline, start(data).timeline) == (TIMELINE, 0)


def test_a_folder_that_overlayfs_cannot_rename_is_replaced(data, monkeypatch):
    start(data)
    (in_image,) = (data / fingerprint.DIRECTORY).iterdir()
    rename = Path.rename

    def rename_unless_in_image(path, target):
        if path == in_image:
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_unless_in_image)

    assert [start(data).is_copy for _ in range(2)] == [False, False]
    assert not in_image.exists()


class PowerCut(Exception):
    pass


@pytest.mark.parametrize("sync_count", range(4))
@pytest.mark.parametrize("state", ["new", "original", "copy"])
def test_an_interrupted_start_neither_forgets_a_copy_nor_invents_one(data, state, sync_count, monkeypatch):
    if state != "new":
        start(data)
    if state == "copy":
        shell(data, "cp -a data saved && rm -r data && mv saved data")
    syncs = count()

    def sync(*_):
        if next(syncs) == sync_count:
            raise PowerCut

    with monkeypatch.context() as patch, suppress(PowerCut):
        patch.setattr(OsFileSystem, "sync_dir", sync)
        start(data, TIMELINE if state == "copy" else 0)

    found = start(data)
    assert (found.is_copy or found.timeline == TIMELINE) is (state == "copy")
