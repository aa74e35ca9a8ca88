"""The keys of a fleet, and the times at which a client has received the marks."""

from __future__ import annotations

import time
from typing import Final

CONFIG: Final = b"shop/config/"
CONFIG_END: Final = b"shop/config0"
MARK_KEY: Final = CONFIG + b"mark"
TTL_S: Final = 10


def mark_value(number: int) -> bytes:
    """Return 200 bytes that sort as the number does."""
    return b"%0200d" % number


class Sightings:
    """When one client has received each mark. All processes of a host share the monotonic clock."""

    def __init__(self) -> None:
        self.times: list[float] = []

    def add(self, value: bytes | str) -> None:
        """A mark stands for the earlier ones, too, because a mirror can skip values."""
        self.times += [time.monotonic()] * (int(value) + 1 - len(self.times))
