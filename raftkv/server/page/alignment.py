"""Aligns the lines of two values with `difflib`, so that the node's web page can show their differences.

The browser sends a number for each line, the same one for equal lines. So a request contains no stored data.
"""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from difflib import Match, SequenceMatcher
from typing import Any, Final

from raftkv.errors import Code, InvalidArgument, RequestError

REQUEST_BYTES_MAX: Final = 512 * 1024
LINES_MAX: Final = 60_000
"""Of both values together. `difference.js` has the same limit."""
STEPS_MAX: Final = 2_000_000
"""The time of `difflib` can grow with the cube of the lines. These steps take about a quarter of a second."""
STEPS_A_LINE: Final = 3
WAITING_MAX: Final = 8
"""Further requests are refused."""
EXPECTED: Final = f"invalid request; expected: two lists with up to {LINES_MAX} numbers below {LINES_MAX}"


class Aligner:
    """Answers one request at a time, on a thread of its own."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="raftkv-page")
        self._waiting = 0

    async def answer(self, body: bytes) -> dict[str, Any]:
        if self._waiting >= WAITING_MAX:
            raise RequestError("too many requests for comparisons", code=Code.RESOURCE_EXHAUSTED)
        self._waiting += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, lambda: align(*_parse(body)))
        finally:
            self._waiting -= 1


def align(earlier: list[int], later: list[int]) -> dict[str, Any]:
    """Return the `matches` as `[start in earlier, start in later, count]`. The last one is empty, and at both ends.

    If `is_rough`, the full search was too long. The matches are still true, but equal lines can lie between them.
    """
    matcher = _BoundedMatcher(earlier, later, skips_frequent_lines=False)
    matches = matcher.get_matching_blocks()
    if not matcher.has_given_up:
        return {"matches": matches, "is_rough": False}
    rough = _BoundedMatcher(earlier, later, skips_frequent_lines=True).get_matching_blocks()
    return {"matches": max(matches, rough, key=lambda found: sum(one.size for one in found)), "is_rough": True}


class _BoundedMatcher(SequenceMatcher[int]):
    """Finds no further match after `STEPS_MAX` steps. Counting instead of timing gives the same result every time."""

    b2j: dict[int, list[int]]
    """The positions of each line in the later value, as documented by `difflib`."""

    def __init__(self, earlier: list[int], later: list[int], *, skips_frequent_lines: bool) -> None:
        super().__init__(None, earlier, later, autojunk=skips_frequent_lines)
        self._costs = [STEPS_A_LINE + len(self.b2j.get(line, ())) for line in earlier]
        self._steps = 0

    @property
    def has_given_up(self) -> bool:
        return self._steps > STEPS_MAX

    def find_longest_match(self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None) -> Match:
        if not self.has_given_up:
            self._steps += sum(self._costs[alo:ahi])
        return Match(alo, blo, 0) if self.has_given_up else super().find_longest_match(alo, ahi, blo, bhi)


def _parse(body: bytes) -> tuple[list[int], list[int]]:
    try:
        earlier, later = json.loads(body)
        lines = earlier + later
    except (ValueError, TypeError, RecursionError):
        raise InvalidArgument(EXPECTED) from None
    if not isinstance(lines, list) or len(lines) > LINES_MAX:
        raise InvalidArgument(EXPECTED)
    if not all(isinstance(line, int) and 0 <= line < LINES_MAX for line in lines):
        raise InvalidArgument(EXPECTED)
    return earlier, later
