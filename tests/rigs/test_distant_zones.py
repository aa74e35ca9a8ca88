"""The rig delays and drops the packets that it should, and no others.

The rig simulates zones with network namespaces. A zone or link is *dark* while all its packets are dropped.
"""

import socket
import time

import pytest

from tests.needs import missing
from tests.rigs.distant_zones import address_of, distant_zones, missing_for_zones
from tests.support import WAIT_S


@pytest.mark.long
@pytest.mark.parametrize("dark", ["b", "ba"])
def test_a_dark_zone_or_link_leaves_the_other_links_with_their_delay(tmp_path, dark):
    if lacking := missing_for_zones():
        missing(f"zones need {lacking}")

    def connect_s(zone, timeout_s=WAIT_S):
        with zones.inside(zone), socket.create_server((address_of(f"{zone}0"), 0)) as server, zones.inside("a"):
            began = time.monotonic()
            with socket.create_connection(server.getsockname(), timeout_s):
                return time.monotonic() - began

    with distant_zones({"ab": 2, "ac": 50, "bc": 50}, "", tmp_path) as zones:
        zones.darken(dark)
        with pytest.raises(TimeoutError):
            connect_s("b", 0.2)
        assert connect_s("c") >= 0.05
        zones.darken()
        assert 0.002 <= min(connect_s("b") for _ in range(10)) < 0.05
