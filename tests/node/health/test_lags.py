"""The lag that a leader measures, in virtual time.

docs/glossary.md explains *backlog*. A `Group` (made by `cluster`) has Raft cores without I/O, and `settle` delivers
their messages until none is left.
"""

from __future__ import annotations

import pytest

from raftkv.node.health.entry_ages import SAMPLES_MAX
from raftkv.node.health.lags import Lags
from raftkv.raft.lag import has_caught_up
from raftkv.transport.events import PeerConnected, PeerLoad, RoundTripMeasured
from tests.node.support import peer_table_after
from tests.raft.cluster import cluster


def lags_without_n3(seconds, *events, idle_s=0):
    """The leader commits one entry in each second, which n3 does not get."""
    group = cluster(3).elect(1).isolate(3)
    lags = Lags(group[1], peer_table_after(*events), -1)
    for second in range(seconds + 1):
        group.propose(1, "x").settle()
        lags.tick(idle_s + second, backlog_s=0)
    return lags


@pytest.mark.long
@pytest.mark.parametrize("seconds", [0, 1, 2, SAMPLES_MAX + 10])
def test_the_lag_is_the_age_of_the_first_missing_entry(seconds):
    measured = lags_without_n3(seconds, idle_s=3600).measured()

    assert measured[3].seconds == pytest.approx(seconds, rel=0.01)
    assert [has_caught_up(measured[node]) for node in (1, 2, 3)] == [True, True, seconds <= 1]


def test_the_round_trip_of_a_distant_member_is_no_lag():
    lags = lags_without_n3(2, RoundTripMeasured(3, 1.8, 1.8))

    assert has_caught_up(lags.measured()[3])


def test_the_reported_wait_of_a_member_counts_until_it_connects_again():
    load = PeerLoad(2, 0, 0, applying_s=35)

    assert lags_without_n3(0, load).measured()[2].seconds == 35
    assert lags_without_n3(0, load, PeerConnected(2)).measured()[2].seconds == 0


def test_waits_that_overlap_count_once():
    lags = lags_without_n3(29, PeerLoad(3, 0, 0, applying_s=29))

    assert lags.measured()[3].seconds == 29


def test_the_age_of_entries_from_before_the_start_is_unknown():
    group = cluster(3).elect(1).isolate(3).propose(1, "x").settle()

    assert Lags(group[1], peer_table_after(), 0).measured()[3].seconds is None


@pytest.mark.parametrize(("seconds", "expected"), [(0.5, None), (40, 40)])
def test_a_member_that_has_stored_nothing_since_the_election_is_behind_since_then(seconds, expected):
    group = cluster(3).elect(1)
    lags = Lags(group[2], peer_table_after(), 0)
    group.isolate(1).crash(3).restart(3).elect(2)

    lags.tick(3600, backlog_s=0)
    lags.tick(3600 + seconds, backlog_s=0)

    assert lags.measured()[1].seconds == expected
