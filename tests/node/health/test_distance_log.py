"""The log line which says that a distant voter has made the election timeout longer."""

from __future__ import annotations

import logging

import pytest

from raftkv.node.health.distance_log import DistanceLog


def test_a_longer_election_timeout_is_logged_again_only_after_it_has_grown(caplog: pytest.LogCaptureFixture) -> None:
    distance_log = DistanceLog(0.3)

    with caplog.at_level(logging.INFO, "raftkv.node"):
        for round_trip_s in (0.0, 0.07, 0.4, 0.41, 0.0, 0.4, 1.0):
            distance_log.measured("n2", round_trip_s)

    assert caplog.messages == [
        "a round trip to n2 takes 400 ms, so the election timeout has grown to at least 1600 ms",
        "a round trip to n2 takes 1000 ms, so the election timeout has grown to at least 4000 ms",
    ]
