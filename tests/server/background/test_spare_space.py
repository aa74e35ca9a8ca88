"""Compacted history may wait for its removal only while the quota and the disk are far away."""

from types import SimpleNamespace

import pytest

from raftkv.server.background.tasks import _has_spare_space


@pytest.mark.parametrize(
    ("quota", "free", "expected"),
    [(1000, 1000, True), (200, 1000, False), (1000, 60, False), (1000, 0, False)],
    ids=["room", "half of the quota", "half of the disk", "full disk"],
)
def test_a_database_has_spare_space_if_it_could_double(quota, free, expected):
    parts = SimpleNamespace(
        config=SimpleNamespace(quota_backend_bytes=quota, watchdog_disk_free_bytes=10),
        space=SimpleNamespace(free_bytes=free),
        machine=SimpleNamespace(bytes_in_use=100, bytes_on_disk=150),
    )

    assert _has_spare_space(parts) is expected
