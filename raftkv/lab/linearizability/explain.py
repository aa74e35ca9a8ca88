"""Explains why a history is not linearizable, with as few operations as possible.

First, find the shortest prefix of the history that has no valid order. It ends with the first response that contradicts
the earlier operations. Then remove reads, and writes whose values were never read, as long as the remaining operations
still have no valid order.

`model.py` explains *required* and *blind* operations, and their commands and observations.
"""

from __future__ import annotations

import dataclasses
from bisect import bisect_left
from collections.abc import Sequence

from raftkv.lab.linearizability.history import UNKNOWN
from raftkv.lab.linearizability.model import KeyGroupModel, NormalizedOperation, State
from raftkv.lab.linearizability.revisions import Conflict
from raftkv.lab.linearizability.search import Budget, LimitReached, Search, search

_STATES_MAX = 200_000
_ROWS_SHOWN = 40


def explain_revisions(conflict: Conflict) -> str:
    """Describe a contradiction between revisions, and list the operations that prove it."""
    return "\n".join([f"by revisions: {conflict.text}", *(f"    {normal.operation}" for normal in conflict.operations)])


def explain_search(
    component: KeyGroupModel, normals: Sequence[NormalizedOperation], failed: Search, *, deadline: float
) -> str:
    """Name the operation that fits no valid order, and list the operations that prove it. Shrinking this list stops at
    ``deadline``.
    """
    shrinker = _Shrinker(component, deadline)
    window, failed = shrinker.shortest_beginning(list(normals), failed)
    window, failed = shrinker.thinned(window, failed)
    assert failed.stuck is not None, "only a failed search can be explained"
    rows = sorted(window, key=lambda normal: (normal.call, normal.returned))
    hidden = len(rows) - _ROWS_SHOWN
    start = min(normal.call for normal in rows)
    end = max((normal.returned for normal in rows if normal.required), default=start)
    head = (
        f"by search: no order fits {len(window)} of {len(normals)} operations on {_listed(component.keys)}, "
        f"from {start:.6f} to {end:.6f}:"
    )
    return "\n".join(
        [
            head,
            *([f"    … {hidden} more before these"] if hidden > 0 else []),
            *(f"  {'>' if normal is failed.stuck else ' '} {normal.operation}" for normal in rows[-_ROWS_SHOWN:]),
            f"  #{failed.stuck.operation.number} does not fit: the longest possible order before it leaves {_state(component, failed.state)}",
            f"  ({_order(failed)})",
        ]
    )


class _Shrinker:
    def __init__(self, component: KeyGroupModel, deadline: float) -> None:
        self._component = component
        self._deadline = deadline

    def shortest_beginning(
        self, normals: list[NormalizedOperation], failed: Search
    ) -> tuple[list[NormalizedOperation], Search]:
        """Find the shortest prefix without a valid order. Bisection works because every prefix of a linearizable
        history is linearizable.
        """
        ends = sorted(normal.returned for normal in normals if normal.required)
        outcomes: dict[int, tuple[list[NormalizedOperation], Search]] = {len(ends) - 1: (normals, failed)}

        def is_bad(position: int) -> bool:
            beginning = _until(normals, ends[position])
            result = self._search(beginning)
            if result is None or result.found:
                return False
            outcomes[position] = (beginning, result)
            return True

        shortest = bisect_left(range(len(ends) - 1), True, key=is_bad)
        return outcomes.get(shortest, (normals, failed))

    def thinned(self, normals: list[NormalizedOperation], failed: Search) -> tuple[list[NormalizedOperation], Search]:
        """Remove operations, first many at once and then singly, while the rest still has no valid order."""
        size = max(1, len(normals) // 2)
        while size:
            position = 0
            while position < len(normals):
                rest = self._without(normals, position, position + size)
                result = self._search(rest) if len(rest) < len(normals) else None
                if result is not None and not result.found:
                    normals, failed = rest, result
                else:
                    position += size
            size //= 2
        return normals, failed

    def _without(self, normals: list[NormalizedOperation], first: int, last: int) -> list[NormalizedOperation]:
        """Return the history without the operations ``first:last``. Keep those whose removal could create a false
        violation, such as a write whose value was read.
        """
        if any(normal.blind for normal in normals):
            observed = None
        else:
            observed = {value for normal in normals for value in normal.observed()}
        return [
            normal
            for number, normal in enumerate(normals)
            if not (first <= number < last and _may_be_left_out(normal, observed))
        ]

    def _search(self, normals: list[NormalizedOperation]) -> Search | None:
        try:
            return search(self._component, normals, Budget(deadline=self._deadline, states_max=_STATES_MAX))
        except LimitReached:
            return None


def _may_be_left_out(normal: NormalizedOperation, observed: set[str] | None) -> bool:
    if not normal.required:
        return observed is not None and not any(
            action.kind == "delete" or action.value in observed for action in normal.command.actions
        )
    assert normal.observation is not None, "required operations have an answer"
    branch = normal.command.branch(normal.observation.succeeded)
    if all(action.kind == "read" for action in branch):
        return True
    return (
        observed is not None
        and not normal.command.when
        and all(action.kind == "put" and action.value not in observed for action in branch)
    )


def _until(normals: Sequence[NormalizedOperation], end: float) -> list[NormalizedOperation]:
    """Return the history up to the time ``end``. Writes that were in progress then have an unknown outcome."""
    beginning = []
    for normal in normals:
        if normal.returned <= end:
            beginning.append(normal)
        elif normal.call <= end and normal.command.writes:
            pending = dataclasses.replace(normal.operation, returned=UNKNOWN, result=None)
            beginning.append(NormalizedOperation(pending, normal.command, None))
    return beginning


def _listed(keys: Sequence[str]) -> str:
    return ", ".join(keys[:6]) + (f" and {len(keys) - 6} more keys" if len(keys) > 6 else "")


def _state(component: KeyGroupModel, state: State) -> str:
    shown = [f"{key}={value!r}" for key, value in zip(component.keys, state, strict=True) if value is not None]
    return ", ".join(shown[:10]) + (", …" if len(shown) > 10 else "") if shown else "no key at all"


def _order(failed: Search) -> str:
    numbers = [f"#{normal.operation.number}" for normal in failed.order]
    return f"that order: {'… ' if len(numbers) > 20 else ''}{' '.join(numbers[-20:]) or 'nothing'}"
