"""Fair retries for clients that change the same keys with compare-and-swap.

    client 1   change ✓ ── pause ──────────── change ✓ ── pause ──
    client 2   change ✗ change ✓ ── pause ────────────── change ✗ change ✓

After a conflict, a client repeats its change at once, because the failed transaction has returned the current value.
After a successful change, the client pauses before its *next* change of the same key. If a client paused after a
conflict, the client that won the conflict could change the key again during this pause, and win every time.

Limit: a client with a much higher latency than the other clients can still lose many conflicts in a row.
"""

from __future__ import annotations

import random
from typing import Final

PAUSE_MIN_S: Final = 0.002
PAUSE_MAX_S: Final = 0.25
KEYS_MAX: Final = 1000
"""Maximum number of keys for which a client stores the length of its next pause."""


class Backoff:
    """The pauses of one client between its changes of a key that other clients change, too."""

    def __init__(self) -> None:
        self._pauses: dict[bytes, float] = {}

    def pause_s(self, key: bytes) -> float:
        """Return the seconds to wait before the next change. They are random, so that clients do not retry together."""
        return random.uniform(0, self._pauses.get(key, 0.0))

    def lost(self, key: bytes) -> None:
        """Double the pause before the next change, because another client has changed the key first."""
        if len(self._pauses) > KEYS_MAX:
            self._pauses.clear()
        self._pauses[key] = min(max(PAUSE_MIN_S, 2 * self._pauses.get(key, 0.0)), PAUSE_MAX_S)

    def won(self, key: bytes) -> None:
        """Halve the pause before the client's next change of the key, because there was no conflict this time."""
        pause_s = self._pauses.pop(key, 0.0) / 2
        if pause_s >= PAUSE_MIN_S:
            self._pauses[key] = pause_s
