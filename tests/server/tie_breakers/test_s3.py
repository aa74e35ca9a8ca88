"""S3 servers that differ from Amazon's in their conditional writes and their ETags.

The tie-breaker is a small *record* outside the cluster that lets half of the voters continue.
"""

from __future__ import annotations

import threading

import pytest

from raftkv.errors import Outcome, Unavailable
from raftkv.server.tie_breakers import Record
from raftkv.server.tie_breakers.s3 import S3Object
from tests.server.tie_breakers.s3_server import FakeS3, Reply
from tests.server.tie_breakers.test_record import LOST, SEALED, WON
from tests.support import WAIT_S, free_port

pytestmark = pytest.mark.long


def member() -> Record:
    """The record as one more member sees it."""
    return Record(S3Object("bucket", "tie"), cluster_id=7, record_id=1)


async def test_a_server_whose_conditional_write_is_not_atomic_is_refused(s3: FakeS3) -> None:
    s3.pause = threading.Barrier(2, timeout=WAIT_S)

    with pytest.raises(Unavailable, match="accepted two simultaneous writes"):
        await member().create(SEALED)

    assert s3.objects == {}


async def test_a_server_is_refused_for_the_same_reason_if_deleting_is_forbidden(s3: FakeS3) -> None:
    s3.pause, s3.allows_deleting = threading.Barrier(2, timeout=WAIT_S), False

    with pytest.raises(Unavailable, match="accepted two simultaneous writes"):
        await member().create(SEALED)


async def test_the_check_of_a_server_leaves_only_the_record(s3: FakeS3) -> None:
    await member().create(SEALED)

    assert s3.objects == {"/bucket/tie": b'{"cluster": "7", "id": "1", "term": 3, "half": []}'}


async def test_a_failed_creation_does_not_delete_a_record_that_existed_before(s3: FakeS3) -> None:
    await member().create(SEALED)

    with pytest.raises(Unavailable, match="exists already"):
        await member().create(WON)

    assert await member().read() == SEALED


async def test_a_server_may_answer_the_loser_of_a_race_with_status_409(s3: FakeS3) -> None:
    s3.conflict_status = 409

    await member().create(SEALED)

    assert await member().read() == SEALED


async def test_a_server_may_delay_the_loser_of_a_race(s3: FakeS3) -> None:
    gate = s3.conflict_gate = threading.Event()

    await member().create(SEALED)

    gate.set()
    assert await member().read() == SEALED


async def test_a_slow_server_is_checked_with_fewer_races(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.tie_breakers.record.RACES_S", 0.0)

    await member().create(SEALED)

    assert len(s3.conditions) <= 4, "one race, the first content, and one outdated write"


@pytest.mark.parametrize("methods", [("GET",), ("PUT",), ("GET", "PUT")], ids="+".join)
async def test_a_server_that_sends_no_etag_is_refused(s3: FakeS3, methods: tuple[str, ...]) -> None:
    s3.omits_etag = methods

    with pytest.raises(Unavailable, match="no ETag"):
        await member().create(SEALED)

    assert s3.objects == {}


async def test_a_member_that_reads_no_etag_does_not_write(s3: FakeS3) -> None:
    """Servers treat an empty `If-Match` as no condition."""
    await member().create(SEALED)
    s3.omits_etag = ("GET",)

    with pytest.raises(Unavailable, match="no ETag"):
        await member().swap(SEALED, WON)

    assert "" not in s3.conditions


async def test_every_member_can_use_a_server_that_rejects_quoted_etags(s3: FakeS3) -> None:
    s3.rejects_quotes = True
    winner, loser = member(), member()
    await member().create(SEALED)
    assert await loser.read() == SEALED

    assert await winner.swap(SEALED, WON)
    assert not await loser.swap(SEALED, LOST)
    assert await loser.read() == WON


async def test_a_lost_swap_is_not_repeated_without_quotation_marks(s3: FakeS3) -> None:
    winner, loser = member(), member()
    await winner.create(SEALED)
    assert await loser.read() == SEALED
    assert await winner.swap(SEALED, WON)

    assert not await loser.swap(SEALED, LOST)

    assert all(condition.startswith('"') for condition in s3.conditions)


@pytest.mark.parametrize("after_write", [500, 503, "hang up", "hang"])
def test_a_write_without_a_clear_response_is_sent_once_and_has_an_unknown_outcome(
    s3: FakeS3, monkeypatch: pytest.MonkeyPatch, after_write: int | str
) -> None:
    """A second attempt would get status 412, and report the executed write as refused."""
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "5")
    s3.after_write = after_write

    with pytest.raises(Unavailable) as raised:
        S3Object("bucket", "tie").write(b"won", None)

    assert raised.value.outcome is Outcome.UNKNOWN
    assert len(s3.requests) == 1


def test_a_write_without_a_connection_is_not_applied(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"http://127.0.0.1:{free_port()}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", url)

    with pytest.raises(Unavailable, match=f"^s3://bucket/tie at {url}: connection refused$") as raised:
        S3Object("bucket", "tie").write(b"won", None)

    assert raised.value.outcome is Outcome.NOT_APPLIED


def test_a_write_needs_one_round_trip_on_the_connection_of_the_last_read(s3: FakeS3) -> None:
    s3.objects["/bucket/tie"] = b"sealed"
    place = S3Object("bucket", "tie")

    place.write(b"won", place.read().version)

    read, write = s3.requests
    assert write.client_port == read.client_port
    assert "Expect" not in write.headers


def test_a_missing_bucket_is_an_error_and_not_a_missing_record(s3: FakeS3) -> None:
    s3.replies = [Reply(404, b"<Error><Code>NoSuchBucket</Code></Error>")]

    with pytest.raises(Unavailable, match="HTTP status 404, NoSuchBucket"):
        S3Object("bucket", "tie").read()


def test_a_redirect_without_a_region_is_not_followed(s3: FakeS3) -> None:
    s3.replies = [Reply(301)]

    with pytest.raises(Unavailable, match="redirects the request"):
        S3Object("bucket", "tie").read()

    assert len(s3.requests) == 1
