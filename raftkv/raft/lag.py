"""The rule for "this member has caught up".

Promotions of learners, `raftkv doctor`, the alerts, `raftkv drill` and rolling restarts all call `has_caught_up`. It
measures time, because one entry can hold a single write or thousands. The core has no clock, so it keeps a weaker rule
of its own as a floor (`Replication.is_caught_up`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LAG_MAX_S: Final = 1.0
LAG_ENTRIES_MAX: Final = 10_000
"""The limit if the time is unknown: the leader has only just started."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lag:
    """How far a member is behind.

    Attributes:
        entries: number of committed entries that it has not stored.
        seconds: how much later than the fastest voter it applies entries, without its round trip; None if unknown.
    """

    entries: int = 0
    seconds: float | None = None
    needs_snapshot: bool = False


def has_caught_up(lag: Lag) -> bool:
    """Return whether a quorum could depend on a member without making clients wait."""
    if lag.needs_snapshot:
        return False
    return lag.entries <= LAG_ENTRIES_MAX if lag.seconds is None else lag.seconds <= LAG_MAX_S
