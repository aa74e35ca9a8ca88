"""Archives in S3 and in directories, when requests or single objects fail.

A *place* is the directory or bucket that holds the objects of a backup archive. `raftkv.backup` explains the parts of
a continuous backup, such as its archive, timelines, bases and standby.
"""

from __future__ import annotations

import base64
import hashlib
import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftkv.backup import places
from raftkv.backup.archive import Archive, base_name, copy_of, part_name
from raftkv.backup.errors import BackupError, Unreadable
from raftkv.errors import ConfigError
from raftkv.pb.backup_pb2 import Timeline
from tests.backup.world import raftkv, restored_keys
from tests.server.tie_breakers.conftest import s3  # noqa: F401 - a fixture
from tests.server.tie_breakers.s3_server import Reply


@pytest.fixture
def server(s3, monkeypatch):  # noqa: F811 - the fixture
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=lambda _: None))
    return s3


@pytest.fixture
def bucket(server):
    with closing(places.archive_store_at("s3://backups")) as place:
        yield place


def error(status, code, message=""):
    return Reply(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


def page(*keys, token=""):
    more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>" if token else ""
    contents = "".join(f"<Contents><Key>{key}</Key></Contents>" for key in keys)
    return Reply(200, f"<ListBucketResult>{more}{contents}</ListBucketResult>".encode())


@pytest.mark.long
def test_a_read_is_repeated_after_errors_and_a_body_that_breaks_off(server, bucket):
    server.objects["/backups/x"] = b"whole"
    broken = Reply(200, b"wh", (("Content-Length", "5"),))
    server.replies = [error(503, "SlowDown"), broken, error(500, "InternalError"), Reply(429)]

    assert bucket.get("x") == b"whole"


@pytest.mark.long
@pytest.mark.parametrize("failure", [408, 409, 429, 500, 502, 503, 504, "hang up"])
def test_each_passing_failure_is_retried_for_half_a_minute(server, bucket, monkeypatch, failure):
    def fail_again(pause_s):
        pauses.append(pause_s)
        server.objects.clear()

    pauses, server.after_write = [], failure
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=fail_again))

    with pytest.raises(BackupError):
        bucket.put("x", b"")

    assert len(server.requests) == places.S3_ATTEMPTS
    assert 23 < sum(pauses) < 40


@pytest.mark.long
@pytest.mark.parametrize("has_responded", [False, True])
def test_a_refused_connection_is_retried_only_after_a_response(server, bucket, monkeypatch, has_responded):
    if has_responded:
        bucket.get("x")
    server.shutdown()
    server.server_close()
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=(pauses := []).append))

    with pytest.raises(BackupError, match="refused"):
        bucket.put("x", bytes(places.LARGE_BYTES + 1))  # A large object gets a new connection.

    assert sum(pauses) > 23 if has_responded else not pauses


@pytest.mark.long
@pytest.mark.parametrize("status", [400, 403, 501, 507])
def test_a_lasting_refusal_is_not_retried(server, bucket, status):
    server.replies = [Reply(status)]

    with pytest.raises(BackupError, match=str(status)):
        bucket.put("x", b"")


@pytest.mark.long
def test_a_write_has_a_checksum_and_is_repeated_after_a_conflict(server, bucket):
    server.replies = [error(409, "ConditionalRequestConflict")]

    assert bucket.put("x", b"data")
    assert base64.b64decode(server.requests[-1].headers["Content-MD5"]) == hashlib.md5(b"data").digest()


@pytest.mark.long
def test_a_timeline_whose_response_was_lost_is_not_taken_for_that_of_another_process(server, bucket):
    server.after_write = 500

    assert Archive(bucket).begin_timeline(Timeline(), 0).number == 1


@pytest.mark.long
def test_a_list_continues_after_an_empty_page_and_an_error(server, bucket):
    server.replies = [page("log/1", token="a"), page(token="b"), error(503, "SlowDown"), page("log/2")]

    assert list(bucket.names("log")) == ["log/1", "log/2"]
    assert "continuation-token=b" in server.requests[-1].target


@pytest.mark.long
def test_a_lasting_error_has_the_name_and_the_message_of_the_server(server, bucket):
    server.replies = [error(503, "SlowDown", "Reduce your\nrate.")] * places.S3_ATTEMPTS

    with pytest.raises(BackupError, match="cannot read x: HTTP status 503, SlowDown: Reduce your rate"):
        bucket.get("x")


@pytest.mark.long
@pytest.mark.parametrize(("listed", "kind"), [(page(), Unreadable), (error(403, "AccessDenied"), BackupError)])
def test_a_refused_object_counts_as_unreadable_only_if_the_bucket_works(server, bucket, listed, kind):
    server.replies = [error(403, "InvalidObjectState"), listed]

    with pytest.raises(BackupError) as raised:
        bucket.get("x")

    assert raised.type is kind


@pytest.mark.long
@pytest.mark.parametrize("fate", ["unreadable", "lost key"])
def test_an_old_base_that_cannot_be_read_is_named_and_stops_no_restore(archive_copy, tmp_path, fate):
    old = archive_copy.span(1).bases[0]
    new = copy_of(old)
    new.number = 2
    archive_copy.write(part_name(1, new, 0), archive_copy.content(part_name(1, old, 0)))
    archive_copy.write(base_name(1, 2), new)
    (tmp_path / "own" / base_name(1, 1)).unlink()
    if fate == "unreadable":
        (tmp_path / "own" / base_name(1, 1)).mkdir()
    else:
        Archive(archive_copy.place, [bytes(32)]).write(base_name(1, 1), old)

    assert restored_keys(archive_copy, tmp_path / "state").header.revision == 25
    assert base_name(1, 1) in raftkv("backup", "verify", archive_copy, "--key-file", tmp_path / "key").out


def test_root_gives_its_files_to_the_owner_of_the_archive(tmp_path, monkeypatch):
    if os.geteuid() == 0:
        os.chown(tmp_path, 1234, 1234)
    given = set()
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "fchown", lambda file, user, _: given.add((os.fstat(file).st_ino, user)))
    place = places.Directory(tmp_path)

    place.prepare()
    place.put("000002/bases/1", b"")

    assert given == {(path.stat().st_ino, tmp_path.stat().st_uid) for path in tmp_path.rglob("*")}


@pytest.mark.parametrize("address", ["s3:backups", "S3:/backups"])
def test_a_mistyped_bucket_is_not_a_directory(address):
    with pytest.raises(ConfigError, match="s3://BUCKET/NAME"):
        places.archive_store_at(address)


def test_an_empty_name_of_a_key_file_is_refused(archive):
    assert "--key-file is empty" in raftkv("backup", "status", archive, "--key-file", "").err
