"""Runs two independent checks on a history, and combines their results.

The history is split into groups of keys. All keys that a range or a transaction uses are in the same group. Each group
is searched separately, because a history is linearizable if the history of each group is linearizable. The verdict is
UNDECIDED if the search runs out of time or memory. An undecided verdict counts as a failure.

`model.py` explains *required* and *blind* operations, and their commands and observations.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from raftkv.lab.linearizability.explain import explain_revisions, explain_search
from raftkv.lab.linearizability.history import Operation, check_form
from raftkv.lab.linearizability.model import KeyGroupModel, NormalizedOperation, known_keys, normalized, touched
from raftkv.lab.linearizability.revisions import check_revisions
from raftkv.lab.linearizability.search import Budget, LimitReached, search


class Judgement(Enum):
    """LINEARIZABLE means that both checks have passed. VIOLATION means that one check has proved that there is no valid
    order. UNDECIDED means that the search has reached a limit of time or memory.
    """

    LINEARIZABLE = "linearizable"
    VIOLATION = "not linearizable"
    UNDECIDED = "undecided"


@dataclass(frozen=True, kw_only=True)
class CheckLimits:
    """Limits for checking a history.

    Attributes:
        seconds: time limit for the search in all groups of keys. If the history is
            not linearizable, the search for an explanation might take as long again.
        states_max: maximum number of stored states for one group of keys. Each state takes about 200 bytes.
    """

    seconds: float = 60.0
    states_max: int = 1_000_000


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """The result of checking a history.

    Attributes:
        by_search: result of the search for an order.
        by_revisions: result of the check by revisions; None if no response contains a revision.
        explanation: text that describes the contradiction, and lists the operations that prove it.
        operations: number of checked operations, without those that were certainly not applied.
        unknown: number of checked operations with an unknown outcome.
        groups: number of groups of keys that were checked separately.
        states: number of states that the search stored.
        seconds: duration of the check.
    """

    by_search: Judgement
    by_revisions: Judgement | None
    explanation: str
    operations: int
    unknown: int
    groups: int
    states: int
    seconds: float

    @property
    def judgement(self) -> Judgement:
        """A violation if either check found one, and otherwise the result of the search."""
        both = (self.by_search, self.by_revisions)
        if Judgement.VIOLATION in both:
            return Judgement.VIOLATION
        return self.by_search

    @property
    def ok(self) -> bool:
        return self.judgement is Judgement.LINEARIZABLE

    def __str__(self) -> str:
        revisions = "no revisions" if self.by_revisions is None else f"revisions: {self.by_revisions.value}"
        summary = (
            f"{self.judgement.value.upper()}: {self.operations} operations ({self.unknown} of unknown outcome) in "
            f"{self.groups} groups of keys; search: {self.by_search.value}, {revisions}; "
            f"{self.states} states, {self.seconds:.2f} s"
        )
        return f"{summary}\n{self.explanation}" if self.explanation else summary


def check(operations: Sequence[Operation], *, limits: CheckLimits | None = None, sole_writer: bool = False) -> Verdict:
    """Check a history.

    Args:
        operations: the operations of the history, in any order.
        limits: limits of time and memory.
        sole_writer: whether no other client wrote to the store at the same time.

    Raises:
        HistoryError: the history breaks the rules of ``history.py``.
    """
    limits = limits or CheckLimits()
    began = time.monotonic()
    everything = [normalized(operation) for operation in operations]
    keys = sorted(known_keys(everything))
    touches = {normal.operation.number: touched(normal, keys) for normal in everything}
    check_form(operations, lambda operation: touches[operation.number])
    normals = [
        normal for normal in everything if normal.required or (normal.operation.unknown and normal.command.writes)
    ]
    refused = [normal for normal in everything if normal.operation.refused]
    groups = _groups(keys, normals, touches)
    budget = Budget(deadline=began + limits.seconds, states_max=limits.states_max)
    by_search, text = _search_all(groups, budget, limits)
    by_revisions = None
    # The value of a counter does not identify its write, so only the search checks groups with increments.
    counted = {key for group, some in groups if any(one.command.increments for one in some) for key in group.keys}
    others = [normal for normal in normals if counted.isdisjoint(touches[normal.operation.number])]
    if any(normal.operation.revision is not None for normal in others):
        other_writes = sum(one.command.writes for one in normals) - sum(one.command.writes for one in others)
        conflict = check_revisions(others, refused, sole_writer=sole_writer, other_writes=other_writes)
        by_revisions = Judgement.LINEARIZABLE if conflict is None else Judgement.VIOLATION
        text = "\n".join(filter(None, (text, "" if conflict is None else explain_revisions(conflict))))
    return Verdict(
        by_search=by_search,
        by_revisions=by_revisions,
        explanation=text,
        operations=len(normals),
        unknown=sum(not normal.required for normal in normals),
        groups=len(groups),
        states=budget.states,
        seconds=time.monotonic() - began,
    )


def _search_all(
    groups: Sequence[tuple[KeyGroupModel, list[NormalizedOperation]]], budget: Budget, limits: CheckLimits
) -> tuple[Judgement, str]:
    for component, normals in groups:
        try:
            found = search(component, _relevant(normals), budget)
        except LimitReached as reason:
            return Judgement.UNDECIDED, f"stopped at keys {', '.join(component.keys[:5])}: {reason}"
        if not found.found:
            deadline = time.monotonic() + limits.seconds
            return Judgement.VIOLATION, explain_search(component, _relevant(normals), found, deadline=deadline)
    return Judgement.LINEARIZABLE, ""


def _groups(
    keys: Sequence[str], normals: Sequence[NormalizedOperation], touches: dict[int, set[str]]
) -> list[tuple[KeyGroupModel, list[NormalizedOperation]]]:
    """Group the keys so that each operation uses only one group, and return each group with its operations."""
    parent = {key: key for key in keys}

    def root(key: str) -> str:
        while parent[key] != key:
            parent[key] = key = parent[parent[key]]
        return key

    for normal in normals:
        joined = sorted(touches[normal.operation.number])
        for key in joined[1:]:
            parent[root(key)] = root(joined[0])
    members: defaultdict[str, list[str]] = defaultdict(list)
    for key in keys:
        members[root(key)].append(key)
    work: defaultdict[str, list[NormalizedOperation]] = defaultdict(list)
    nowhere: list[
        NormalizedOperation
    ] = []  # Reads of ranges that contain no key of the history; these reads must return nothing.
    for normal in normals:
        names = touches[normal.operation.number]
        (work[root(min(names))] if names else nowhere).append(normal)
    groups = [(KeyGroupModel(members[name]), work[name]) for name in members if work[name]]
    return [*groups, (KeyGroupModel(()), nowhere)] if nowhere else groups


def _relevant(normals: Sequence[NormalizedOperation]) -> list[NormalizedOperation]:
    """Remove the writes of unknown outcome that no operation can have observed. They can be treated as not applied."""
    if any(normal.blind for normal in normals):
        return list(normals)
    observed = {value for normal in normals for value in normal.observed()}
    return [normal for normal in normals if normal.required or _may_be_noticed(normal, observed)]


def _may_be_noticed(normal: NormalizedOperation, observed: set[str]) -> bool:
    return any(
        action.kind == "delete" or (action.kind == "put" and action.value in observed)
        for action in normal.command.actions
    )
