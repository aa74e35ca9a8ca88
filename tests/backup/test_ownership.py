"""A backup archive does not pass to another cluster while its own cluster is alive.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
docs/glossary.md explains *founder*. `backing_up` runs a backup on a thread, and yields its `board`, the state that its
threads share. `at` runs a command at the member of a `caller`.
"""

from __future__ import annotations

import ssl
import time
from types import SimpleNamespace

import pytest

from raftkv.backup import ownership
from raftkv.backup.archive import segment_name, timeline_name
from raftkv.backup.source import Source
from raftkv.errors import PermissionDenied, Unavailable
from raftkv.net.caller import NoConnection
from raftkv.net.connect_reason import reason_of
from tests.backup.world import at, backing_up, raftkv, wait_restored
from tests.support import wait_for


def failed(error, *, tls=True):
    return NoConnection(reason_of(error, tls=tls))


def untrusted():
    error = ssl.SSLCertVerificationError()
    error.verify_message = "self-signed certificate"
    return error


@pytest.mark.parametrize(
    ("answer", "is_alive"),
    [
        (failed(untrusted()), True),
        (failed(ConnectionResetError()), True),
        (failed(ConnectionResetError(), tls=False), True),
        (PermissionDenied("etcdserver: permission denied"), True),
        (failed(ConnectionRefusedError(111, "refused")), False),
        (Unavailable("etcdserver: no leader"), False),
    ],
    ids=["unknown CA", "no client certificate", "no https", "no role", "refused", "no quorum"],
)
def test_a_server_that_fails_the_handshake_is_alive(answer, is_alive):
    assert bool(ownership.sign_of_life(answer)) == is_alive


@pytest.mark.long
def test_a_take_over_with_wrong_endpoints_learns_from_the_backup_process(caller, archive, tmp_path, monkeypatch):
    work, init = tmp_path / "work", ownership.ContactDetector.__init__

    def begin_and_wait_for_a_read(self, directory):
        init(self, directory)
        before = directory.contact_at()
        wait_for(lambda: directory.contact_at() != before)

    monkeypatch.setattr(ownership, "CONTACT_S", 0.0)
    monkeypatch.setattr(ownership.ContactDetector, "__init__", begin_and_wait_for_a_read)
    flags = ("--work-dir", work, "--data-dir", tmp_path / "new", "--yes", "--prepare-only")
    with backing_up(archive, caller.endpoints, work) as board:
        wait_restored(board)

        result = raftkv("--endpoints", f"unix://{tmp_path}/none", "backup", "take-over", archive, *flags)

    assert "still has a leader, from which the backup process" in result.err
    assert (result.code, len(archive.spans())) == (1, 1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_restored", "is_written", "flags", "timelines"),
    [(False, False, [], 1), (False, True, ["--yes"], 2), (True, True, [], 1), (True, False, [], 2)],
    ids=["staging", "confirmed", "test restore", "restore after a fire"],
)
def test_new_timeline_needs_a_confirmation_while_another_cluster_writes(
    caller, archive_copy, tmp_path, monkeypatch, is_restored, is_written, flags, timelines
):
    span = archive_copy.span(1)
    segment = archive_copy.segment(span.timeline, span.segment_count)
    segment.stamps[-1].begin = time.time()
    archive_copy.write(segment_name(1, span.segment_count), segment, replaces=True)
    if is_restored:
        span.timeline.founder = Source(caller).present().founder
        span.timeline.cluster_id = 7
        archive_copy.write(timeline_name(1), span.timeline, replaces=True)

    def sleep(_seconds):
        clock.now += 30
        if is_written and clock.now >= 60:
            archive_copy.write(segment_name(1, span.segment_count + 1), segment)

    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, time=lambda: segment.stamps[-1].begin, sleep=sleep)
    monkeypatch.setattr(ownership, "time", clock)

    result = at(caller, "backup", "new-timeline", archive_copy, "--key-file", tmp_path / "key", *flags)

    assert (len(archive_copy.spans()), "belongs to another cluster" in result.err) == (timelines, timelines == 1), (
        result
    )
