"""The result of the last drill. `raftkv drill` stores it under one key, where nodes and the status page read it.

Any client with permission can write this key, so readers accept the valid parts of its value and ignore the rest.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

KEY: Final = b"raftkv-drill-last"
BYTES_MAX: Final = 512 * 1024
"""Stored results larger than this are ignored."""
SUMMARY_MAX: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillResult:
    """The result of the last drill.

    Attributes:
        at: time at which the drill ended, in seconds since 1970.
        passed: whether all planned rounds took place and passed.
        passed_at: time at which the last successful drill ended; 0 if there was none.
        outage_s: longest time in seconds during which no write or no read succeeded.
        summary: the result in one sentence.
        picture: data for a chart of the drill's last round, in the fields `bins` and `marks`.
    """

    at: float
    passed: bool
    passed_at: float = 0.0
    outage_s: float = 0.0
    summary: str = ""
    picture: Mapping[str, Any] = field(default_factory=dict)

    def to_bytes(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def parse_result(value: bytes) -> DrillResult | None:
    """Parse the stored result of a drill; None if it is missing or invalid."""
    if len(value) > BYTES_MAX:
        return None
    try:
        found = json.loads(value)
    except (ValueError, RecursionError):
        return None
    if not isinstance(found, dict) or not _is_moment(found.get("at")):
        return None
    summary, picture = found.get("summary"), found.get("picture")
    return DrillResult(
        at=float(found["at"]),
        passed=found.get("passed") is True,
        passed_at=float(found["passed_at"]) if _is_moment(found.get("passed_at")) else 0.0,
        outage_s=float(found["outage_s"]) if _is_moment(found.get("outage_s")) else 0.0,
        summary=printable(summary[:SUMMARY_MAX]) if isinstance(summary, str) else "",
        picture=picture if isinstance(picture, dict) else {},
    )


def printable(text: str) -> str:
    """Replace characters that control a terminal, because any client might have written the text."""
    return "".join(char if char.isprintable() else "?" for char in text)


def _is_moment(value: object) -> bool:
    return type(value) in (int, float) and 0 <= value < 1e11  # type: ignore[operator]
