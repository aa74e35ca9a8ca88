"""Logs that a distant voter has made the election timeout longer."""

from __future__ import annotations

import logging
from typing import Final

from raftkv.raft.election_timeout import ROUND_TRIPS_IN_TIMEOUT

log = logging.getLogger("raftkv.node")

GROWTH_TO_REPEAT: Final = 1.5
"""The line is repeated only for a timeout that is longer by this factor, so a run logs only a few of them."""


class DistanceLog:
    def __init__(self, configured_timeout_s: float) -> None:
        self._quiet_up_to_s = configured_timeout_s

    def measured(self, name: str, round_trip_s: float) -> None:
        """Report the shortest round trip to a voter over several seconds."""
        timeout_s = ROUND_TRIPS_IN_TIMEOUT * round_trip_s
        if timeout_s > self._quiet_up_to_s:
            self._quiet_up_to_s = GROWTH_TO_REPEAT * timeout_s
            log.info(
                "a round trip to %s takes %.0f ms, so the election timeout has grown to at least %.0f ms",
                name,
                round_trip_s * 1000,
                timeout_s * 1000,
            )
