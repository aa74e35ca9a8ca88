"""The metric behind the alert for full disks.

The watchdog marks a member as unhealthy below a limit of free space.
"""

from math import inf
from unittest.mock import MagicMock

import pytest

from raftkv.server.metrics.raftkv_metrics import OwnCollector


@pytest.mark.parametrize(("free_bytes", "room_bytes"), [(100, 36), (10, 0), (0, 0), (None, inf)])
def test_the_room_is_the_free_space_above_the_limit_of_the_watchdog(free_bytes, room_bytes):
    sources = MagicMock()
    sources.disk.free_bytes, sources.config.watchdog_disk_free_bytes = free_bytes, 64

    metric = next(one for one in OwnCollector(sources).collect() if one.name == "raftkv_disk_room_bytes")

    assert metric.samples[0].value == room_bytes
