"""The medians and ratios of the turns. A cell has all turns of one mix, number of callers and system."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from statistics import geometric_mean, median
from typing import Any, Final

from benchmarks.harness.verdicts import Ratio, with_error
from benchmarks.mixes.rig import Turn

FIGURES: Final = {"per_s": "operations per second", "p99_ms": "p99 in ms", "cpu_us": "members' CPU time, µs"}
_ERROR_LENGTH_MAX: Final = 300
Cell = dict[str, Any]


def cells_of(mix: str, callers: int, turns: Mapping[str, Sequence[Turn]]) -> list[Cell]:
    """Return a cell for each system. Its ratios are to the neighbouring turns of the last system."""
    *_, last = turns.values()
    cells = []
    for system, own in turns.items():
        ratios = {name: _ratio(name, own, last) for name in FIGURES if own is not last}
        cells.append(
            {
                "mix": mix,
                "callers": callers,
                "system": system,
                **{name: median(getattr(turn, name) for turn in own) for name in FIGURES},
                "ratios": {name: ratio and ratio.mean for name, ratio in ratios.items()},
                "standard_errors": {name: ratio.error for name, ratio in ratios.items() if ratio and len(own) > 1},
                "errors": sum(turn.errors for turn in own),
                "first_error": next((turn.first_error for turn in own if turn.errors), ""),
                "turns": own,
            }
        )
    return cells


def _ratio(name: str, ours: Sequence[Turn], theirs: Sequence[Turn]) -> Ratio | None:
    """There is none if a turn has measured 0. Leaving such a turn out would hide the worst one."""
    pairs = [(getattr(our, name), getattr(their, name)) for our, their in zip(ours, theirs, strict=True)]
    return Ratio.of(pairs) if all(map(all, pairs)) else None


def ratio_text(cells: Sequence[Cell], name: str) -> str | None:
    """Return the geometric mean of the ratios of these cells, with its standard error."""
    ratios = [cell["ratios"].get(name) for cell in cells]
    if not ratios or None in ratios:
        return None
    mean = geometric_mean(ratios)
    shares = [cell["standard_errors"].get(name, math.inf) / cell["ratios"][name] for cell in cells]
    return with_error(mean, mean * math.hypot(*shares) / len(cells))


def lines(cells: Sequence[Cell]) -> Iterator[str]:
    layout = "{:<28}{:>11}{:>12}{:>11}{:>12}{:>11}{:>12}".format
    for callers, system in dict.fromkeys((cell["callers"], cell["system"]) for cell in cells):
        own = [cell for cell in cells if (cell["callers"], cell["system"]) == (callers, system)]
        ratio = "ratio" if own[0]["ratios"] else ""
        yield ""
        yield layout(f"{system}, callers: {callers}", "per second", ratio, "p99, ms", ratio, "CPU, µs", ratio)
        for cell in own:
            rate, p99, cpu = (ratio_text([cell], name) or "" for name in FIGURES)
            yield layout(
                cell["mix"], round(cell["per_s"]), rate, f"{cell['p99_ms']:.1f}", p99, round(cell["cpu_us"]), cpu
            )
        rate, p99, cpu = (ratio_text(own, name) or "" for name in FIGURES)
        if rate:
            yield layout("geometric mean", "", rate, "", p99, "", cpu)
        for cell in own:
            if cell["errors"]:
                yield f"ERRORS in {cell['mix']}: {cell['errors']}; the first: {cell['first_error'][:_ERROR_LENGTH_MAX]}"
