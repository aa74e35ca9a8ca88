"""The checks that raftkv is known to fail, at limits that the manual states.

A known failure is measured and printed like any other, but the exit status stays 0. Add one only together with its
sentence in `docs/limits.md`, and delete it with its fix.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Failure:
    """A figure of one run that is beyond its limit. `case` is the load, or the part of a scenario."""

    case: str
    figure: str
    value: float


@dataclass(frozen=True)
class KnownFailure:
    """A failure with a value above `value_max` is a new one. `section` is an anchor of `docs/limits.md`."""

    benchmark: str
    case: str
    figure: str
    value_max: float
    section: str


KNOWN_FAILURES: Final = (
    # Of three holders, one knows only the flooded member.
    KnownFailure("memory", "all-at-once", "lost_locks", 1, "when-memory-runs-out"),
    KnownFailure("memory", "large-puts", "lost_locks", 1, "when-memory-runs-out"),
    KnownFailure("backlog", "steady", "lost_leases", 1, "a-backlog-of-costly-writes"),
    # A quarter of a second on a slow core, and a fifth more for the spread between runs.
    KnownFailure("steps", "open client sessions", "apply thread, ms", 300, "sessions-and-tokens"),
)


def limit_of(benchmark: str, failure: Failure) -> str | None:
    """Return the place in the manual that states this failure; None if the failure is new."""
    for known in KNOWN_FAILURES:
        is_same = (known.benchmark, known.case, known.figure) == (benchmark, failure.case, failure.figure)
        if is_same and failure.value <= known.value_max:
            return f"docs/limits.md#{known.section}"
    return None
