"""Searches for an order in which the operations on a few keys could have been executed one at a time. The algorithm is
that of Wing and Gong.

An operation is *required* if its client has received a response, so every valid order contains it.

In a valid order, operation A comes before operation B if A returned before B was called. The search therefore places
operation B only after all operations that returned before B was called. The search tries each possible next operation,
and goes back one step if no operation fits after it. Two rules keep the search short.

- The search goes back if it has already tried the same operations in another order, with the same resulting state
  (Lowe).
- The search tries an operation with an unknown outcome only if no other operation fits. The search also goes back if it
  has already reached the same state with fewer operations whose outcome is unknown.

Source: Wing and Gong, "Testing and verifying concurrent objects", 1993; Lowe, "Testing for linearizability", 2017. As
in Porcupine (Athalye, 2017), all states are stored in a single cache.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from raftkv.lab.linearizability.model import KeyGroupModel, NormalizedOperation, State

_STATES_PER_CLOCK_CHECK = 256


class LimitReached(Exception):
    """The search ran out of time or memory. This proves nothing, and must not count as a success."""


@dataclass(kw_only=True)
class Budget:
    """The limits of time and memory that all searches of one check share.

    Attributes:
        deadline: time limit, as a value of ``time.monotonic()``.
        states_max: maximum number of stored states for one group of keys. Each state takes about 200 bytes.
        states: number of states stored so far by all searches.
    """

    deadline: float
    states_max: int
    states: int = 0

    def check(self, remembered: int) -> None:
        """Raises LimitReached if a limit is exceeded."""
        if remembered > self.states_max:
            raise LimitReached(f"more than {self.states_max} states of one component")
        if remembered % _STATES_PER_CLOCK_CHECK == 1 and time.monotonic() > self.deadline:
            raise LimitReached("out of time")


@dataclass(frozen=True, slots=True)
class Search:
    """The result of searching for a valid order.

    Attributes:
        order: a valid order of all operations, or the longest valid beginning if there is none.
        state: values of the keys after these operations.
        stuck: the operation that had to come next but does not fit, or None if a valid order was found.
    """

    order: tuple[NormalizedOperation, ...]
    state: State
    stuck: NormalizedOperation | None

    @property
    def found(self) -> bool:
        return self.stuck is None


def search(component: KeyGroupModel, normals: Sequence[NormalizedOperation], budget: Budget) -> Search:
    """Search for a valid order of all operations on a group of keys.

    Raises:
        LimitReached: the search has reached a limit of time or memory.
    """
    finder = _Finder(component, normals, budget)
    return finder.run(component.empty)


@dataclass(slots=True)
class _Frame:
    """A step of the search, with the operations that have been placed in the order, and the operations to try next.

    Attributes:
        first: index of the first required operation that has no place in the order yet.
        mask: bit i is set if the required operation ``first + i`` has a place.
        unknowns: bit i is set if the operation i with an unknown outcome has a place.
        placed: the operation that was placed in this step, or None at the start.
    """

    state: State
    first: int
    mask: int
    unknowns: int
    placed: NormalizedOperation | None
    choices: Iterator[tuple[int, bool]]


class _Finder:
    def __init__(self, component: KeyGroupModel, normals: Sequence[NormalizedOperation], budget: Budget) -> None:
        self._budget = budget
        self._required = sorted((normal for normal in normals if normal.required), key=lambda normal: normal.call)
        self._unknown = sorted((normal for normal in normals if not normal.required), key=lambda normal: normal.call)
        self._steps = [component.transition(normal) for normal in self._required]
        self._unknown_steps = [component.transition(normal) for normal in self._unknown]
        self._calls = [normal.call for normal in self._required]
        self._returns = [normal.returned for normal in self._required]
        self._seen: dict[tuple[int, int, State], list[int]] = {}
        self._remembered = 0

    def run(self, start: State) -> Search:
        stack = [self._frame(start, 0, 0, 0, None)]
        longest: list[_Frame] = list(stack)
        depth = -1
        while True:
            top = stack[-1]
            if top.first == len(self._required):
                return self._result(stack, None)
            following = self._next(top)
            if following is not None:
                stack.append(following)
                continue
            placed = top.first + top.mask.bit_count()
            if placed > depth:
                depth, longest = placed, list(stack)
            stack.pop()
            if not stack:
                return self._result(longest, self._due(longest[-1]))

    def _frame(self, state: State, first: int, mask: int, unknowns: int, placed: NormalizedOperation | None) -> _Frame:
        return _Frame(state, first, mask, unknowns, placed, iter(self._choices(first, mask, unknowns)))

    def _choices(self, first: int, mask: int, unknowns: int) -> list[tuple[int, bool]]:
        """Return the operations that can come next: those whose predecessors in real time are all placed."""
        bound = float("inf")
        candidates = []
        for number in range(first, len(self._required)):
            if self._calls[number] > bound:
                break
            if not mask >> (number - first) & 1:
                candidates.append(number)
                bound = min(bound, self._returns[number])
        chosen = [(number, False) for number in candidates if self._calls[number] <= bound]
        for number, normal in enumerate(self._unknown):
            if normal.call > bound:
                break
            if not unknowns >> number & 1:
                chosen.append((number, True))
        return chosen

    def _next(self, top: _Frame) -> _Frame | None:
        for number, is_unknown in top.choices:
            step = (self._unknown_steps if is_unknown else self._steps)[number]
            state = step(top.state)
            if state is None:
                continue
            first, mask, unknowns = top.first, top.mask, top.unknowns
            if is_unknown:
                unknowns |= 1 << number
            else:
                mask |= 1 << (number - first)
                while mask & 1:
                    mask >>= 1
                    first += 1
            if self._is_new(first, mask, state, unknowns):
                placed = (self._unknown if is_unknown else self._required)[number]
                return self._frame(state, first, mask, unknowns, placed)
        return None

    def _is_new(self, first: int, mask: int, state: State, unknowns: int) -> bool:
        reached = self._seen.setdefault((first, mask, state), [])
        if any(earlier & unknowns == earlier for earlier in reached):
            return False
        reached.append(unknowns)
        self._remembered += 1
        self._budget.states += 1
        self._budget.check(self._remembered)
        return True

    def _due(self, frame: _Frame) -> NormalizedOperation:
        """Return the unplaced operation with the earliest response. Operations called after it must come later."""
        left = [n for n in range(frame.first, len(self._required)) if not frame.mask >> (n - frame.first) & 1]
        return self._required[min(left, key=lambda number: self._returns[number])]

    def _result(self, stack: list[_Frame], stuck: NormalizedOperation | None) -> Search:
        order = tuple(frame.placed for frame in stack if frame.placed is not None)
        return Search(order, stack[-1].state, stuck)
