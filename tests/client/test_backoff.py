"""Clients that change one key take turns, although they do not know of each other.

After a conflict of compare-and-swap, they pause by the rule in `raftkv.client.backoff`.
"""

from __future__ import annotations

import random

import pytest

from raftkv.client.backoff import KEYS_MAX, PAUSE_MAX_S, Backoff

RACERS = 6
ROUND_TRIP_S = 0.002


def longest_wait_s(seconds: float) -> float:
    """Let clients change one key in an endless loop, without a clock. Returns the longest time for one change."""
    backoffs = [Backoff() for _ in range(RACERS)]
    attempts = [(random.random() * ROUND_TRIP_S, client) for client in range(RACERS)]
    began, conflicts, longest, value = [0.0] * RACERS, [0] * RACERS, 0.0, 0
    known = [0] * RACERS
    while (now := min(attempts)[0]) < seconds:
        _, client = min(attempts)
        is_first = known[client] == value
        known[client] = value = value + is_first
        next_at = now + ROUND_TRIP_S * random.uniform(0.8, 1.5)
        if is_first:
            if conflicts[client] <= 1:
                backoffs[client].won(b"n")
            longest = max(longest, now - began[client])
            began[client], conflicts[client] = next_at, 0
            next_at += backoffs[client].pause_s(b"n")
        else:
            conflicts[client] += 1
            if conflicts[client] > 1:
                backoffs[client].lost(b"n")
        attempts[client] = (next_at, client)
    return max(longest, *(seconds - start for start in began))


@pytest.mark.long
def test_no_client_loses_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """With pauses after conflicts, one client won every time for a minute."""
    random.seed(1)

    assert longest_wait_s(60) < 4 * PAUSE_MAX_S


def test_a_key_that_only_one_client_changes_has_no_pause() -> None:
    backoff = Backoff()
    for _ in range(10):
        backoff.lost(b"n")
    assert 0 <= backoff.pause_s(b"n") <= PAUSE_MAX_S

    for _ in range(10):
        backoff.won(b"n")

    assert backoff.pause_s(b"n") == 0


def test_the_number_of_remembered_keys_is_limited() -> None:
    backoff = Backoff()
    backoff.lost(b"first")

    for number in range(KEYS_MAX + 1):
        backoff.lost(b"%d" % number)

    assert backoff.pause_s(b"first") == 0
