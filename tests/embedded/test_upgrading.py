"""A newer version of the application replaces the member that an older one has started.

An application runs its member with `raftkv.member`, and its processes are called *workers*. `home` is the member's
directory.
"""

from __future__ import annotations

import os
import shutil
import socket
import threading
from contextlib import suppress
from pathlib import Path

import pytest

import raftkv
from raftkv.embedded.directory import Home, Settings
from raftkv.embedded.supervisor import Supervisor
from raftkv.embedded.upgrading import is_newer, is_too_old
from raftkv.system.process import ProcessRef
from raftkv.version import OLDEST_RELEASE, __version__
from tests.embedded.conftest import Applications, member_process_in
from tests.embedded.test_member import WORKER
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def older(tmp_path: Path) -> str:
    return worker_of(OLDEST_RELEASE, tmp_path)


def worker_of(version: str, tmp_path: Path) -> str:
    """The code of a worker with this version of raftkv."""
    package = shutil.copytree(Path(raftkv.__file__).parent, tmp_path / "old" / "raftkv")
    (package / "build_version.py").write_text(f"def build_version():\n    return {version!r}\n")
    return f"import sys; sys.path.insert(0, {str(package.parent)!r})\n{WORKER}"


def test_a_newer_worker_replaces_the_member_of_an_older_one(home: Path, applications: Applications, older: str) -> None:
    old_worker = applications.start(older, home, 5)
    assert old_worker.line() == "ready"
    old_member = member_process_in(home)

    new_worker = applications.start(WORKER, home, 5)
    assert new_worker.line() == "ready"
    wait_for(
        lambda: not old_member.alive and member_process_in(home).alive and member_process_in(home) != old_member,
        "newer member",
    )

    assert [old_worker.ask(), new_worker.ask()] == ["1", "2"]
    assert bytes(home.with_name("old")) not in Path(f"/proc/{member_process_in(home).pid}/environ").read_bytes()


def test_the_member_of_an_unsupported_release_keeps_running_and_the_worker_names_the_remedy(
    home, applications, tmp_path, caplog
):
    old_worker = applications.start(worker_of("0.13.0", tmp_path), home, 5)
    assert old_worker.line() == "ready"
    old_member = member_process_in(home)

    with raftkv.member(home) as kv:
        wait_for(lambda: f"Deploy raftkv {OLDEST_RELEASE} first" in caplog.text, "the remedy")
        kv.put("k", "v")

    assert (old_worker.ask(), member_process_in(home)) == ("1", old_member)


def test_an_older_worker_uses_a_newer_member(home: Path, applications: Applications, older: str) -> None:
    new_worker = applications.start(WORKER, home, 5)
    assert new_worker.line() == "ready"
    member = member_process_in(home)

    old_worker = applications.start(older, home, 5)

    assert old_worker.line() == "ready"
    assert old_worker.ask() == "1"
    assert member.alive


@pytest.mark.parametrize(
    ("version", "other"),
    [
        ("0.10.0", "0.9.1"),
        ("0.10.0", "0.9.0.post20270102+g9"),
        ("0.1.0.post20261224", "0.1.0"),
        ("1.0.1", "1.0.0.post20270102+g9"),
        ("1.0.0rc1", "0.15.1"),
        ("1.0.0rc1.post20270102+g9", "1.0.0rc1"),
        ("1.0.0rc2", "1.0.0rc1.post20270102+g9"),
        ("1.0.0", "1.0.0rc2.post20270102+g9"),
        ("0.1.0.post20261224+g9", "0.1.0.post20261223+g1ffff"),
    ],
)
def test_versions_are_compared_by_their_numbers(version: str, other: str) -> None:
    assert is_newer(version, other)
    assert not is_newer(other, version)
    assert not is_newer(version, version)


@pytest.mark.parametrize(
    ("version", "expected"),
    [("1.0.0rc1", False), ("1.0.0", False), ("1.0.1", False), ("1.1.0", False), ("0.15.9.post20270102+g9", True)],
)
def test_only_a_member_before_the_last_minor_release_is_too_old(version, expected, monkeypatch):
    monkeypatch.setattr("raftkv.embedded.upgrading.OLDEST_RELEASE", "1.0")

    assert is_too_old(version) == expected


def test_a_worker_starts_a_member_again_after_a_failed_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread that watches the member ended with the error, and the application had no member until its restart."""
    home, is_replaced, is_restarted = Home.create(tmp_path / "home"), threading.Event(), threading.Event()

    def spawn(*_: object, **__: object) -> ProcessRef:
        is_replaced.set()
        return ProcessRef.of(os.getpid())

    def run_members() -> None:
        """An older member, a newer one that fails, and another one."""
        with listener.accept()[0] as older:
            older.send(b'{"state": "ready", "name": "app", "version": "%s"}\n' % OLDEST_RELEASE.encode())
            is_replaced.wait()
        with listener.accept()[0] as failing:
            failing.send(b'{"state": "failed", "text": "the disk is full"}\n')
        with listener.accept()[0] as newer:
            newer.send(b'{"state": "ready", "name": "app", "version": "%s"}\n' % __version__.encode())
            is_restarted.set()
            with suppress(ConnectionError):  # The worker has disconnected before it has read the message.
                newer.recv(1)
                newer.send(b'{"state": "stays"}\n')

    monkeypatch.setattr("raftkv.system.process.spawn", spawn)
    monkeypatch.setattr("raftkv.embedded.supervisor.take_turn", lambda *_, **__: True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(home.socket("member")))
        listener.listen()
        threading.Thread(target=run_members, daemon=True).start()
        worker = Supervisor(home, Settings())
        worker.open(WAIT_S)

        assert is_restarted.wait(WAIT_S)
        worker.close()
