"""A problem that `raftkv doctor` has found, and its severity."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum


class Level(IntEnum):
    """Severity of a finding, and exit code of `raftkv doctor`."""

    NOTE = 0
    """Worth knowing, but the cluster is healthy."""
    WARNING = 1
    """The next failure would have consequences, but would not stop the service."""
    CRITICAL = 2
    """The next failure would stop the service, or the service has already stopped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem.

    Attributes:
        check: name of the check, for programs.
        what: the problem.
        why: the consequence of the problem.
        mend: the command or action that fixes the problem.
        headline: a few words for the top of the status page, if requests fail or are unsafe now.
    """

    check: str
    level: Level = Level.WARNING
    what: str
    why: str
    mend: str
    headline: str = ""


def is_healthy(findings: Iterable[Finding]) -> bool:
    return all(finding.level is Level.NOTE for finding in findings)
