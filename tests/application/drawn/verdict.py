"""Compares the results of drawn requests with the model, once the history is complete."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import product

from google.protobuf.message import Message

from raftkv import KeyValue
from raftkv.errors import COMPACTED, Code
from tests.application.drawn import rules
from tests.application.drawn.area import Area
from tests.application.drawn.model import Model, Result
from tests.application.drawn.users import Rights
from tests.application.history import require
from tests.sim.checkers import Violation

RESPONSE_RULE = "a response and its changes equal the model's"
CHANGE_RULE = "each change has one request"


@dataclass
class Call:
    """A request, and what the store can have been like during its call. The history has no rights and leases.

    Attributes:
        floor: the oldest revision that it may see.
        result: None after an outage.
        is_in_doubt: whether it might have been applied nevertheless, also before a repetition was refused.
        next_call: the index of the first call that began after its end.
    """

    request: Message
    floor: int
    rights: Sequence[Rights] = ()
    compactions: Sequence[int] = ()
    lease_states: Sequence[bool] = ()
    result: Result | None = None
    is_in_doubt: bool = False
    next_call: int = 0

    @property
    def revision(self) -> int:
        """The revision in the response; 0 if it has none."""
        return getattr(getattr(self.result, "header", self.result), "revision", 0)


def check_calls(area: Area, calls: list[Call]) -> None:
    history = area.run.history
    unexplained = {event.item.mod_revision for event in history.events(area.stored)}
    require(any(call.revision for call in calls), RESPONSE_RULE, "no request was answered")
    for call in sorted(calls, key=_ambiguity):
        if call.result is not None:
            _check_result(area, call, _revisions_before(call, calls, history.revision), unexplained)
    doubtful = [call for call in calls if call.is_in_doubt and not rules.flaw_of(call.request)]
    for revision in sorted(unexplained):
        changes = history.changes(revision)
        outcomes = (
            one for call in doubtful[::-1] if call.floor < revision for one in _outcomes(area, call, [revision - 1])
        )
        require(any(made == changes for _, made in outcomes), CHANGE_RULE, changes)
    left = [item for item in history.range(area.stored, history.revision) if item.lease in area.ended]
    require(not left, "no key outlives its lease", left)


def _ambiguity(call: Call) -> tuple[bool, ...]:
    """Calls whose responses prove a change explain its revision first. The end of a lease proves none, unless it is a
    leave that has found its lock's key.
    """
    return not call.revision, rules.ends_lease(call.request), not getattr(call.result, "create_revision", 0)


def _revisions_before(call: Call, calls: list[Call], last: int) -> range:
    """Return the revisions at which the request can have been executed."""
    later = (one.revision for one in calls[call.next_call :] if one.revision and not rules.may_be_stale(one.request))
    ceiling = next(later, last)
    return range(max(call.floor, call.revision - 1), min(ceiling, call.revision or ceiling) + 1)


def _check_result(area: Area, call: Call, revisions: range, unexplained: set[int]) -> None:
    """Require that the model gives the result, and remove the revision of its changes from `unexplained`."""
    if flaw := rules.flaw_of(call.request):
        require(call.result == (Code.INVALID_ARGUMENT, flaw), RESPONSE_RULE, call.request, call.result, flaw)
        return
    if _is_beyond_the_model(call):
        return
    history, expected = area.run.history, []
    for result, changes in _outcomes(area, call, revisions):
        expected.append((result, changes))
        if result != call.result:
            continue
        if changes and changes[0].mod_revision in unexplained and changes == history.changes(changes[0].mod_revision):
            unexplained.remove(changes[0].mod_revision)
            return
        if not changes:
            # Leaving a lock returns no revision, so the same response can come with changes.
            call.is_in_doubt = rules.ends_lease(call.request) and not call.revision and isinstance(result, Message)
            return
    found = call.result, history.changes(call.revision)
    details = f"{type(call.request).__name__} {call.request} at {revisions}: found {found}; expected {expected[:2]}"
    raise Violation(RESPONSE_RULE, " ".join(details.split()))


def _is_beyond_the_model(call: Call) -> bool:
    """A stale read can be older than the history. A snapshot can replace the state during a long read."""
    if call.result == (Code.OUT_OF_RANGE, COMPACTED):
        return rules.is_read(call.request) and call.floor < max(call.compactions)
    return 0 < call.revision < call.floor and rules.may_be_stale(call.request)


def _outcomes(area: Area, call: Call, revisions: Iterable[int]) -> Iterator[tuple[Result, list[KeyValue]]]:
    for state in product(revisions, dict.fromkeys(call.compactions), dict.fromkeys(call.lease_states), call.rights):
        model = Model(area.run.history, area.namespace, area.stored, *state)
        yield model.answer(call.request), model.changes
