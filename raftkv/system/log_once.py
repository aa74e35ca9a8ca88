"""Limits repeated log messages about refused connections, because unknown clients can connect as often as they like."""

from __future__ import annotations

import logging
import time
from typing import Final

LOG_AGAIN_S: Final = 600.0
KEYS_MAX: Final = 100
"""Clear the cache at this size: untrusted peers choose the texts."""


class LogOnce:
    """Logs why a connection was refused, but logs the same reason at most once every ten minutes."""

    def __init__(self) -> None:
        self._logged_at: dict[str, float] = {}

    def __call__(self, log: logging.Logger, what: str, reason: str, *, key: str = "") -> None:
        """Log `what: reason` as a warning.

        Args:
            log: logger to which the warning is written.
            what: the failed operation and the address of the other side, whose port is different at each attempt.
            reason: why the connection was refused.
            key: text by which repeated refusals are recognized; by default, the reason.
        """
        key, now = key or reason, time.monotonic()
        if now - self._logged_at.get(key, -LOG_AGAIN_S) < LOG_AGAIN_S:
            return
        if len(self._logged_at) >= KEYS_MAX:
            self._logged_at.clear()
        self._logged_at[key] = now
        log.warning("%s: %s (logged once in %d minutes)", what, reason, LOG_AGAIN_S // 60)
