"""S3 servers that differ from Amazon's in their conditional writes and their ETags."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from raftkv.errors import Unavailable
from raftkv.server.tie_breakers import Record
from raftkv.server.tie_breakers.s3 import S3Object
from tests.server.tie_breakers.s3_server import FakeS3, fake_s3
from tests.server.tie_breakers.test_record import LOST, SEALED, WON
from tests.support import WAIT_S


@pytest.fixture
def s3() -> Iterator[FakeS3]:
    with fake_s3() as server:
        yield server


def record_in(s3: FakeS3) -> Record:
    """Each call stands for another member."""
    return Record(S3Object("bucket", "tie", settings=lambda: s3.settings), cluster_id=7, record_id=1)


async def test_a_server_whose_conditional_write_is_not_atomic_is_refused(s3: FakeS3) -> None:
    s3.pause = threading.Barrier(2, timeout=WAIT_S)

    with pytest.raises(Unavailable, match="accepted two simultaneous writes"):
        await record_in(s3).create(SEALED)

    assert s3.objects == {}


async def test_a_server_is_refused_for_the_same_reason_if_deleting_is_forbidden(s3: FakeS3) -> None:
    s3.pause, s3.allows_deleting = threading.Barrier(2, timeout=WAIT_S), False

    with pytest.raises(Unavailable, match="accepted two simultaneous writes"):
        await record_in(s3).create(SEALED)


async def test_the_check_of_a_server_leaves_only_the_record(s3: FakeS3) -> None:
    await record_in(s3).create(SEALED)

    assert s3.objects == {"/bucket/tie": b'{"cluster": "7", "id": "1", "term": 3, "half": []}'}


async def test_a_failed_creation_does_not_delete_a_record_that_existed_before(s3: FakeS3) -> None:
    await record_in(s3).create(SEALED)

    with pytest.raises(Unavailable, match="exists already"):
        await record_in(s3).create(WON)

    assert await record_in(s3).read() == SEALED


async def test_a_server_may_answer_the_loser_of_a_race_with_status_409(s3: FakeS3) -> None:
    s3.conflict_status = 409

    await record_in(s3).create(SEALED)

    assert await record_in(s3).read() == SEALED


async def test_a_server_may_delay_the_loser_of_a_race(s3: FakeS3) -> None:
    gate = s3.conflict_gate = threading.Event()

    await record_in(s3).create(SEALED)

    gate.set()
    assert await record_in(s3).read() == SEALED


async def test_a_slow_server_is_checked_with_fewer_races(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.tie_breakers.record.RACES_S", 0.0)

    await record_in(s3).create(SEALED)

    assert len(s3.conditions) <= 4, "one race, the first content, and one outdated write"


@pytest.mark.parametrize("methods", [("GET",), ("PUT",), ("GET", "PUT")], ids="+".join)
async def test_a_server_that_sends_no_etag_is_refused(s3: FakeS3, methods: tuple[str, ...]) -> None:
    s3.omits_etag = methods

    with pytest.raises(Unavailable, match="no ETag"):
        await record_in(s3).create(SEALED)

    assert s3.objects == {}


async def test_a_member_that_reads_no_etag_does_not_write(s3: FakeS3) -> None:
    """Servers treat an empty `If-Match` as no condition."""
    await record_in(s3).create(SEALED)
    s3.omits_etag = ("GET",)

    with pytest.raises(Unavailable, match="no ETag"):
        await record_in(s3).swap(SEALED, WON)

    assert "" not in s3.conditions


async def test_every_member_can_use_a_server_that_rejects_quoted_etags(s3: FakeS3) -> None:
    s3.rejects_quotes = True
    winner, loser = record_in(s3), record_in(s3)
    await record_in(s3).create(SEALED)
    assert await loser.read() == SEALED

    assert await winner.swap(SEALED, WON)
    assert not await loser.swap(SEALED, LOST)
    assert await loser.read() == WON


async def test_a_lost_swap_is_not_repeated_without_quotation_marks(s3: FakeS3) -> None:
    winner, loser = record_in(s3), record_in(s3)
    await winner.create(SEALED)
    assert await loser.read() == SEALED
    assert await winner.swap(SEALED, WON)

    assert not await loser.swap(SEALED, LOST)

    assert all(condition.startswith('"') for condition in s3.conditions)
