"""The medians and ratios of the turns. A cell has all turns of one mix, number of callers and system."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Any, Final

from benchmarks.mixes.rig import Turn

FIGURES: Final = {"per_s": "operations per second", "p99_ms": "p99 in ms", "cpu_us": "members' CPU time, µs"}
_ERROR_LENGTH_MAX: Final = 300
Cell = dict[str, Any]


def cells_of(mix: str, callers: int, turns: Mapping[str, Sequence[Turn]]) -> list[Cell]:
    """Return a cell for each system. Its ratios are to the last system, in the same round."""
    *_, last = turns.values()
    return [
        {
            "mix": mix,
            "callers": callers,
            "system": system,
            **{name: median(getattr(turn, name) for turn in own) for name in FIGURES},
            "ratios": {name: _median_ratio(name, own, last) for name in FIGURES if own is not last},
            "errors": sum(turn.errors for turn in own),
            "first_error": next((turn.first_error for turn in own if turn.errors), ""),
            "turns": own,
        }
        for system, own in turns.items()
    ]


def _median_ratio(name: str, ours: Sequence[Turn], theirs: Sequence[Turn]) -> float | None:
    pairs = [(getattr(our, name), getattr(their, name)) for our, their in zip(ours, theirs, strict=True)]
    ratios = [our / their for our, their in pairs if their]
    return median(ratios) if ratios else None


def mean_ratio(cells: Sequence[Cell], name: str) -> float | None:
    """Return the geometric mean over all mixes."""
    ratios = [cell["ratios"].get(name) for cell in cells]
    return math.prod(ratios) ** (1 / len(ratios)) if ratios and None not in ratios else None


def _ratio_text(ratio: float | None) -> str:
    return "" if ratio is None else f"{ratio:.2f}"


def lines(cells: Sequence[Cell]) -> Iterator[str]:
    layout = "{:<28}{:>11}{:>7}{:>11}{:>7}{:>11}{:>7}".format
    for callers, system in dict.fromkeys((cell["callers"], cell["system"]) for cell in cells):
        own = [cell for cell in cells if (cell["callers"], cell["system"]) == (callers, system)]
        ratio = "ratio" if own[0]["ratios"] else ""
        yield ""
        yield layout(f"{system}, callers: {callers}", "per second", ratio, "p99, ms", ratio, "CPU, µs", ratio)
        for cell in own:
            rate, p99, cpu = (_ratio_text(cell["ratios"].get(name)) for name in FIGURES)
            yield layout(
                cell["mix"], round(cell["per_s"]), rate, f"{cell['p99_ms']:.1f}", p99, round(cell["cpu_us"]), cpu
            )
        rate, p99, cpu = (_ratio_text(mean_ratio(own, name)) for name in FIGURES)
        if rate:
            yield layout("geometric mean", "", rate, "", p99, "", cpu)
        for cell in own:
            if cell["errors"]:
                yield f"ERRORS in {cell['mix']}: {cell['errors']}; the first: {cell['first_error'][:_ERROR_LENGTH_MAX]}"
