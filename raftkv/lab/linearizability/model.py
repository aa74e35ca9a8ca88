"""Converts operations to a common form, and models a store that executes them one at a time. The model decides whether
a response is possible in a given state.

Every operation becomes a ``Command``, which has conditions and two alternative lists of actions, like a transaction. An
``Observation`` is the response that the client received for a command. The state of the store is a tuple with the value
of each key, which is None for a missing key. The class ``KeyGroupModel`` converts the commands on a group of keys to
functions that return the next state of the store.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from raftkv.lab.linearizability.history import HistoryError, Operation

State = tuple[str | None, ...]
Transition = Callable[[State], State | None]
"""Applies an operation to a state. Returns the new state, or None if the recorded response is impossible there."""


class Item(NamedTuple):
    """A key and its value in a response."""

    key: str
    value: str
    mod_revision: int | None = None


@dataclass(frozen=True, slots=True)
class Action:
    """A read, a put or a delete of one key (``end`` is None), or of all keys from ``key`` up to but not including
    ``end``.

    Attributes:
        kind: "read", "put", "delete" or "increment".
        value: the value of a put.
        by, least: the amount of an increment, and its lowest allowed result.
    """

    kind: str
    key: str
    end: str | None = None
    value: str | None = None
    by: int = 0
    least: int | None = None

    def covers(self, key: str) -> bool:
        return key == self.key if self.end is None else self.key <= key < self.end


@dataclass(frozen=True, slots=True)
class Command:
    """An operation without its response. ``when`` contains the conditions: keys with their expected values, or with
    None if the key must be missing.
    """

    when: tuple[tuple[str, str | None], ...]
    then: tuple[Action, ...]
    otherwise: tuple[Action, ...]

    @property
    def actions(self) -> tuple[Action, ...]:
        return self.then + self.otherwise

    @property
    def writes(self) -> bool:
        return any(action.kind != "read" for action in self.actions)

    @property
    def increments(self) -> bool:
        return any(action.kind == "increment" for action in self.actions)

    def branch(self, succeeded: bool) -> tuple[Action, ...]:
        return self.then if succeeded else self.otherwise


@dataclass(frozen=True, slots=True)
class Answer:
    """The response to one action of a command, which is a read, a put or a delete.

    Attributes:
        items: keys and values that the action found before it changed them, or None if the response does not contain
            them.
        deleted: number of deleted keys, or None if the response does not contain this number.
        number: the result of an increment; None if it would have been too low.
    """

    items: tuple[Item, ...] | None = None
    deleted: int | None = None
    number: int | None = None


@dataclass(frozen=True, slots=True)
class Observation:
    """The response that a client received: which branch was executed, and the responses to its actions."""

    succeeded: bool
    answers: tuple[Answer, ...]
    revision: int | None


@dataclass(frozen=True, slots=True)
class NormalizedOperation:
    """An operation in the common form that all checks use. ``observation`` is None if the client received no response."""

    operation: Operation
    command: Command
    observation: Observation | None

    @property
    def required(self) -> bool:
        """Whether the operation was certainly applied, because the client received its response."""
        return self.observation is not None

    @property
    def call(self) -> float:
        return self.operation.call

    @property
    def returned(self) -> float:
        return self.operation.returned

    @property
    def blind(self) -> bool:
        """Whether the operation depended on a value that its response does not show, for example in a condition."""
        if self.command.increments:
            return True
        if self.observation is None:
            # Without a response, it is unknown whether the conditions were true. If the conditions were false and the
            # branch ``otherwise`` does not write, the operation had no effect, and needs no place in the order of
            # operations.
            return bool(self.command.when) and any(action.kind != "read" for action in self.command.otherwise)
        told: set[str] = set()
        for action, answer in zip(
            self.command.branch(self.observation.succeeded), self.observation.answers, strict=True
        ):
            if answer.items is not None:
                told |= {item.key for item in answer.items} | ({action.key} if action.end is None else set())
            elif answer.deleted is not None:
                return True
            if action.kind != "read":
                break  # Later actions might have read a value that the same operation has written.
        return not self.observation.succeeded and any(key not in told for key, _ in self.command.when)

    def observed(self) -> Iterator[str]:
        """Yield every value that the operation has read, or has compared in a condition."""
        yield from (value for _, value in self.command.when if value is not None)
        if self.observation is not None:
            yield from (item.value for answer in self.observation.answers for item in answer.items or ())


def normalized(operation: Operation) -> NormalizedOperation:
    """Convert an operation to the common form that all checks use.

    Raises:
        HistoryError: the operation does not have the format of ``history.py``.
    """
    try:
        command = _command(operation.op, operation.args)
        observation = _observation(operation, command) if operation.known else None
    except (KeyError, TypeError, ValueError, IndexError) as error:
        raise HistoryError(f"line {operation.number} is not a well-formed {operation.op}: {error!r}") from error
    return NormalizedOperation(operation, command, observation)


def _command(op: str, args: Mapping[str, Any]) -> Command:
    match op:
        case "txn":
            when = tuple((key, value) for key, value in args["when"])
            branches = (tuple(_action(inner["op"], inner["args"]) for inner in args[name]) for name in _BRANCHES)
            return Command(when, *branches)
        case "cas":
            key = args["key"]
            put, read = Action("put", key, value=args["value"]), Action("read", key)
            return Command(((key, args["expected"]),), (put,), (read,))
        case "increment":
            return Command((), (Action(op, args["key"], by=int(args["by"]), least=args.get("least")),), ())
        case _:
            return Command((), (_action(op, args),), ())


_BRANCHES = ("then", "otherwise")


def _action(op: str, args: Mapping[str, Any]) -> Action:
    match op:
        case "put":
            return Action("put", args["key"], value=args["value"])
        case "get":
            return Action("read", args["key"])
        case "range":
            return Action("read", args["key"], args["end"])
        case "delete":
            return Action("delete", args["key"], args.get("end"))
        case _:
            raise ValueError(f"there is no operation {op!r}")


def _observation(operation: Operation, command: Command) -> Observation:
    result = operation.result
    assert result is not None, f"#{operation.number} has no result"
    revision = result.get("revision")
    match operation.op:
        case "txn":
            succeeded = bool(result["succeeded"])
            answers = tuple(
                _answer(action, response)
                for action, response in zip(command.branch(succeeded), result["responses"], strict=True)
            )
            return Observation(succeeded, answers, revision)
        case "cas":
            succeeded = bool(result["succeeded"])
            return Observation(succeeded, (_answer(command.branch(succeeded)[0], result),), revision)
        case _:
            return Observation(True, (_answer(command.then[0], result),), revision)


def _answer(action: Action, result: Mapping[str, Any]) -> Answer:
    match action.kind:
        case "put":
            return Answer(items=_one(result["previous"])) if "previous" in result else Answer()
        case "delete":
            items = _many(result["previous"]) if "previous" in result else None
            return Answer(items=items, deleted=int(result["deleted"]))
        case "increment":
            return Answer(number=result["number"])
        case _ if action.end is not None:
            return Answer(items=_many(result["items"]))
        case _:
            return Answer(items=_one(result["item"])) if "item" in result else Answer()


def _one(item: Sequence[Any] | None) -> tuple[Item, ...]:
    return () if item is None else (Item(*item),)


def _many(items: Iterable[Sequence[Any]]) -> tuple[Item, ...]:
    return tuple(Item(*item) for item in items)


class KeyGroupModel:
    """A model of the store for one group of keys. No operation uses keys of two groups."""

    def __init__(self, keys: Iterable[str]) -> None:
        self.keys = sorted(keys)
        self._slots = {key: slot for slot, key in enumerate(self.keys)}
        self.empty: State = (None,) * len(self.keys)

    def transition(self, normal: NormalizedOperation) -> Transition:
        command, observation = normal.command, normal.observation
        if command.increments:
            return partial(_incremented, command.then[0], self._slots[command.then[0].key], observation)
        when = [(self._slots[key], value) for key, value in command.when]
        succeeded = None if observation is None else observation.succeeded
        answers = () if observation is None else observation.answers
        untold = (Answer(),) * max(len(command.then), len(command.otherwise))
        then = self._compiled(command.then, answers if succeeded is True else untold)
        otherwise = self._compiled(command.otherwise, answers if succeeded is False else untold)

        def transition(state: State) -> State | None:
            holds = all(state[slot] == value for slot, value in when)
            if succeeded is not None and holds is not succeeded:
                return None
            return _performed(then if holds else otherwise, state)

        return transition

    def _compiled(self, actions: tuple[Action, ...], answers: tuple[Answer, ...]) -> list[_Compiled]:
        return [
            _Compiled(action, answer, *self._slots_of(action)) for action, answer in zip(actions, answers, strict=False)
        ]

    def _slots_of(self, action: Action) -> tuple[int, int, list[str]]:
        first = bisect_left(self.keys, action.key)
        last = first + 1 if action.end is None else bisect_left(self.keys, action.end)
        return first, last, self.keys[first:last]


class _Compiled:
    """An action, with the positions ``first:last`` of its keys in the tuple `State`."""

    __slots__ = ("deleted", "first", "fits", "last", "seen", "writes", "written")

    def __init__(self, action: Action, answer: Answer, first: int, last: int, keys: list[str]) -> None:
        self.first, self.last = first, last
        self.deleted = answer.deleted
        self.writes = action.kind != "read"
        self.written: State = (action.value,) if action.kind == "put" else (None,) * (last - first)
        self.seen: State | None = None
        self.fits = True
        if answer.items is not None:
            shown = {item.key: item.value for item in answer.items}
            # If the keys in the response are wrong, repeated or in the wrong order, no state of the store fits the
            # response.
            self.fits = [key for key in keys if key in shown] == [item.key for item in answer.items]
            self.seen = tuple(shown.get(key) for key in keys)


def _performed(actions: list[_Compiled], state: State) -> State | None:
    for action in actions:
        before = state[action.first : action.last]
        if not action.fits or (action.seen is not None and action.seen != before):
            return None
        if action.deleted is not None and action.deleted != len(before) - before.count(None):
            return None
        if action.writes:
            state = state[: action.first] + action.written + state[action.last :]
    return state


def _incremented(action: Action, slot: int, observation: Observation | None, state: State) -> State | None:
    try:
        number = int(state[slot] or 0) + action.by
    except ValueError:  # The increment would have been refused.
        return None
    result = number if action.least is None or number >= action.least else None
    if observation is not None and observation.answers[0].number != result:
        return None
    return state if result is None else (*state[:slot], str(result), *state[slot + 1 :])


def known_keys(normals: Iterable[NormalizedOperation]) -> set[str]:
    """Return every key that appears in the arguments or responses of a history."""
    keys: set[str] = set()
    for normal in normals:
        keys.update(key for key, _ in normal.command.when)
        keys.update(action.key for action in normal.command.actions if action.end is None)
        if normal.observation is not None:
            keys.update(item.key for answer in normal.observation.answers for item in answer.items or ())
    return keys


def touched(normal: NormalizedOperation, keys: Sequence[str]) -> set[str]:
    """Return the keys that an operation uses. The argument ``keys`` contains all known keys in sorted order."""
    found = {key for key, _ in normal.command.when}
    for action in normal.command.actions:
        if action.end is None:
            found.add(action.key)
        else:
            found.update(keys[bisect_left(keys, action.key) : bisect_left(keys, action.end)])
    return found
