"""The tie-breaker record in a real S3-compatible server, with concurrent writers.

The tie-breaker is a small *record* outside the cluster that lets half of the voters continue.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from raftkv.server.tie_breakers import Record
from raftkv.server.tie_breakers.s3 import S3Object
from tests.needs import needs
from tests.rigs.minio import running_minio
from tests.server.tie_breakers.test_record import SEALED, WON

WRITERS = 4
WRITES = 20

pytestmark = needs("minio")


@pytest.fixture
def minio() -> Iterator[None]:
    with running_minio("ties"):
        yield


async def test_minio_passes_the_check_of_a_new_record(minio: None) -> None:
    record = Record(S3Object("ties", "a b+ü/7-1"), cluster_id=7, record_id=1)
    assert not await record.has_cluster()

    await record.create(SEALED)

    assert await record.swap(SEALED, WON)
    assert await record.has_cluster()
    await record.close()


def test_no_update_is_lost_between_concurrent_writers(minio: None) -> None:
    first = S3Object("ties", "count")
    first.write(b"0", None)
    first.close()
    written: list[int] = []

    def count() -> None:
        place, successes = S3Object("ties", "count"), 0
        while successes < WRITES:
            stored = place.read()
            assert stored is not None
            if place.write(b"%d" % (int(stored.data) + 1), stored.version) is not None:
                written.append(int(stored.data) + 1)
                successes += 1
        place.close()

    threads = [threading.Thread(target=count) for _ in range(WRITERS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sorted(written) == list(range(1, WRITERS * WRITES + 1))
