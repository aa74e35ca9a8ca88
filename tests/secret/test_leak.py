"""After a leak, a login is replaced and revoked, and no restore to the time before the damage brings it back.

A *login* is a file with which an application connects. A `site` is a directory with a secret, in which a test starts
members. `raftkv.backup.archive` defines timelines, segments and bases.
"""

from __future__ import annotations

import shutil
import threading
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

import pytest

import raftkv
from raftkv.backup import ownership, process, revoked
from raftkv.backup.archive import Archive, segment_name
from raftkv.backup.bases import empty_directory
from raftkv.backup.board import Board
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.secret_certificates import root_tls
from tests.backup.world import FAST, wait_restored
from tests.backup.world import raftkv as run
from tests.secret.members import command
from tests.support import WAIT_S

pytestmark = pytest.mark.long


@contextmanager
def backing_up(site):
    """Run a backup during the block, which ends when the archive has all changes."""
    archive, board = Archive.at(str(site.directory / "archive")), Board()

    def connect():
        return Caller([f"https://{site.endpoints}"], Timeouts(call_s=WAIT_S, dial_s=WAIT_S), tls=root_tls(site.secret))

    thread = threading.Thread(
        target=process.run, args=(archive, connect, Path(mkdtemp(dir=site.directory)), FAST, board)
    )
    thread.start()
    try:
        with site.root() as root:
            wait_restored(board, root.put("backup", "begins").revision)
            yield board
            wait_restored(board, root.put("backup", "ends").revision)
    finally:
        board.stopping.set()
        thread.join()
        archive.close()


def restore(site, revision):
    """Replace the member's data, start it again, and return the output of the restore."""
    (member,) = site.members
    member.stop()
    shutil.rmtree(member.data)
    names = ("--name", member.name, "--data-dir", member.data, "--initial-advertise-peer-urls", member.peer_url)
    done = run("backup", "restore", site.directory / "archive", "--revision", revision, *names)
    assert done.code == 0, done.err
    member.start(site.with_secret).wait()
    return done.out + done.err


def begin_timeline(site):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            ownership, "SILENT_MAX_S", 0
        )  # The backup has stopped, so nobody needs to wait for its sign of life.
        done = run(
            site.with_secret, "--endpoints", site.endpoints, "backup", "new-timeline", site.directory / "archive"
        )
    assert done.code == 0, done.err


def logins(site):
    return [line.split()[0] for line in site.as_root("login", "list").splitlines()[1:]]


@pytest.fixture
def shop(site):
    site.add()
    site.start_all(site.with_secret)
    return site.login("shop", "--prefix=shop/")


def test_a_leaked_login_is_replaced_and_revoked_and_stays_revoked_after_two_restores(site, shop):
    leaked, other = shutil.copy(shop, site.directory / "leaked"), site.login("other", "--prefix=other/")
    with raftkv.connect(login=shop) as application:
        with backing_up(site):
            good = application.put("shop/price", "10").revision
            assert command("--login", leaked, "put", "shop/price", "0").returncode == 0
            new = site.login("shop", "--prefix=shop/")
            new.replace(shop)
            site.as_root("login", "revoke", shop.stem)
            replaced = application.put("shop/after", "the replacement").revision

        said = restore(site, good)

        assert f"stay revoked: {shop.stem}\n" in said
        assert "is missing" not in said
        assert "it was revoked" in command("--login", leaked, "put", "shop/price", "0").stderr
        assert (logins(site), shop.stem in site.as_root("role", "list")) == ([other.stem], False)
        site.login("shop", "--prefix=shop/").replace(shop)
        assert application.get("shop/price", timeout=WAIT_S).text == "10"

    begin_timeline(site)
    with backing_up(site):
        site.as_root("login", "revoke", "other")
    said = restore(site, replaced)

    assert f"stay revoked: {other.stem}\n" in said
    assert logins(site) == [new.stem]  # The second timeline lacks it, but nobody has revoked it.


def test_damage_after_the_restored_revision_stops_no_restore_and_hides_no_later_revocation(site, shop):
    with backing_up(site) as board, site.root() as root:
        wait_restored(board, good := root.put("shop/price", "10").revision)
        wait_restored(board, root.put("shop/price", "5").revision)
        wait_restored(board, root.put("shop/price", "0").revision)
        damaged = board.span.segment_count
        site.as_root("login", "revoke", "shop")
    (site.directory / "archive" / segment_name(1, damaged)).write_text("damaged")

    said = restore(site, good)

    assert (f"stay revoked: {shop.stem}" in said, "a later part of the archive is missing" in said) == (True, True)


def test_a_revocation_while_no_backup_ran_is_found_in_the_next_snapshot(site, shop):
    other = site.login("other", "--prefix=other/")
    with site.root() as root:
        with backing_up(site):
            good = root.put("shop/price", "10").revision
        site.as_root("login", "revoke", "shop")
    begin_timeline(site)
    with backing_up(site):
        pass

    restore(site, good)

    assert logins(site) == [other.stem]


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_a_disk_without_room_for_the_later_snapshot_stops_no_restore(site, shop, monkeypatch):
    def on_full_disk(state):
        state.with_name(f"{state.name}.db").symlink_to("/dev/full")  # The snapshot is downloaded to this file.
        return empty_directory(state)

    with site.root() as root, backing_up(site):
        good = root.put("shop/price", "10").revision
    site.as_root("login", "revoke", "shop")
    begin_timeline(site)
    with backing_up(site):
        pass
    monkeypatch.setattr(revoked, "empty_directory", on_full_disk)

    assert "check raftkv login list" in restore(site, good)
