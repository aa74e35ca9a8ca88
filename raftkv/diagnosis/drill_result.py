"""The result of the last *drill*: a fault that `raftkv drill` injects to test a failover. It is stored under one key,
where nodes and the status page read it.

Drills of the leader and of whole zones (failure domains) have separate results. The outer one is the last that failed,
or else the last one, and contains the other. Metrics read only the outer one, so neither kind hides a failure from
them.

Any client with permission can write this key, so readers accept the valid parts of its value and ignore the rest.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

KEY: Final = b"raftkv-drill-last"
BYTES_MAX: Final = 512 * 1024
"""Stored results larger than this are ignored."""
SUMMARY_MAX: Final = 500
_TITLE: Final = re.compile(r"([a-z-]+)(?: \(zone (.+?)\))?, ")
"""The beginning of a summary. In older results, nothing else names the fault and the zone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillResult:
    """The result of the last drill.

    Attributes:
        at: time at which the drill ended, in seconds since 1970.
        passed: whether all planned rounds took place and passed.
        passed_at: time at which the last successful drill of any kind had ended by then; 0 if there was none.
        outage_s: longest time in seconds during which no write or no read succeeded; 0 if it was not measured.
        summary: the result in one sentence.
        picture: data for a chart of the drill's last round, in the fields `bins` and `marks`.
        failures: a summary for each fault and zone that has failed, and has not passed since.
        other: the last result of the other kind.
    """

    at: float
    passed: bool
    passed_at: float = 0.0
    outage_s: float = 0.0
    summary: str = ""
    picture: Mapping[str, Any] = field(default_factory=dict)
    failures: tuple[str, ...] = ()
    other: DrillResult | None = None

    @property
    def hits_zones(self) -> bool:
        return bool(fault_and_zone(self.summary)[1])

    def of_kind(self, *, hits_zones: bool) -> DrillResult | None:
        """Return the result of the last drill of zones, or of the leader."""
        both = (replace(self, other=None), self.other)
        return next((one for one in both if one is not None and one.hits_zones == hits_zones), None)

    def to_bytes(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def fault_and_zone(summary: str) -> tuple[str, str]:
    """Return the fault and the zone that a summary names. Each can be empty."""
    title = _TITLE.match(summary)
    return ("", "") if title is None else (title[1], title[2] or "")


def parse_result(value: bytes) -> DrillResult | None:
    """Parse the stored result of a drill; None if it is missing or invalid."""
    if len(value) > BYTES_MAX:
        return None
    try:
        found = json.loads(value)
    except (ValueError, RecursionError):
        return None
    outer = _parse_one(found)
    return None if outer is None else replace(outer, other=_parse_one(found.get("other")))


def _parse_one(found: object) -> DrillResult | None:
    if not isinstance(found, dict) or not _is_moment(found.get("at")):
        return None
    summary, picture = found.get("summary"), found.get("picture")
    result = DrillResult(
        at=float(found["at"]),
        passed=found.get("passed") is True,
        passed_at=float(found["passed_at"]) if _is_moment(found.get("passed_at")) else 0.0,
        outage_s=float(found["outage_s"]) if _is_moment(found.get("outage_s")) else 0.0,
        summary=printable(summary[:SUMMARY_MAX]) if isinstance(summary, str) else "",
        picture=picture if isinstance(picture, dict) else {},
    )
    failures = found.get("failures")
    if not isinstance(failures, list):  # 0.10 stores none.
        failures = [] if result.passed else [result.summary]
    return replace(result, failures=tuple(one for one in failures if one and isinstance(one, str)))


def printable(text: str) -> str:
    """Replace characters that control a terminal, because any client might have written the text."""
    return "".join(char if char.isprintable() else "?" for char in text)


def _is_moment(value: object) -> bool:
    return type(value) in (int, float) and 0 <= value < 1e11  # type: ignore[operator]
