"""The file format of histories: one operation per JSON line.

    {"client": "c3", "call": 12.031, "return": 12.035, "op": "put", "args": {"key": "a", "value": "v7"}, "result":
    {"revision": 9}}

The times ``call`` and ``return`` are in seconds on one monotonic clock.

If the outcome of an operation is known, ``return`` and ``result`` are set. If the outcome is unknown, ``return`` and
``result`` are null, and no later operation has the same client ID. An operation with an unknown outcome might have been
applied, might be applied later, or might never be applied. If a write was certainly not applied, or a read failed,
``result`` is ``{"error": …}``.

These are the operations with their arguments and results:

    put      key, value                               ─► revision, previous: item or null
    get      key                                      ─► revision, item: item or null
    delete   key, end?                                ─► revision, deleted: count, previous: [item, …]
    range    key, end                                 ─► revision, items: [item, …], from ``key`` up to before ``end``
    cas      key, expected (null: missing), value     ─► revision, succeeded, item: the current item if it failed
    increment  key, by, least?                        ─► number: the new value, or null if it would be below ``least``
    txn      when: [[key, value or null], …], then: [{"op": …, "args": …}, …], otherwise: […]
                                                      ─► revision, succeeded, responses: [results of the selected branch]

``revision`` is the revision in the response header. ``revision`` and ``mod_revision`` can be missing if the store has
no revisions. The field ``previous`` is optional in every result.

An item in a result is written as ``[key, value, mod_revision or null]``. Every value of a put is unique in the history,
so that a value identifies its write. A key may have at most ``OPERATIONS_PER_KEY_MAX`` operations, because the time for
checking a key grows fast with the number of its operations.
"""

from __future__ import annotations

import json
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

OPERATIONS_PER_KEY_MAX = 200
UNKNOWN = math.inf  # Stands for the return time of an operation that has no response.


class HistoryError(ValueError):
    """The history violates the file format, and cannot be checked. The message has the line number."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One recorded operation, as the client saw it.

    Attributes:
        number: line number of the operation in the history, beginning with 1.
        call: time of the call in seconds.
        returned: time of the response; ``UNKNOWN`` if there was none.
        result: content of the response, or None if no response arrived.
    """

    number: int
    client: str
    call: float
    returned: float
    op: str
    args: Mapping[str, Any]
    result: Mapping[str, Any] | None

    @property
    def known(self) -> bool:
        return self.result is not None and "error" not in self.result

    @property
    def unknown(self) -> bool:
        return self.result is None

    @property
    def refused(self) -> bool:
        return self.result is not None and "error" in self.result

    @property
    def revision(self) -> int | None:
        """The revision in the header of the response, or None if there is none."""
        return None if self.result is None else self.result.get("revision")

    def to_json(self) -> str:
        line = {
            "client": self.client,
            "call": self.call,
            "return": None if self.unknown else self.returned,
            "op": self.op,
            "args": self.args,
            "result": self.result,
        }
        return json.dumps(line, separators=(",", ":"))

    @classmethod
    def from_json(cls, number: int, line: str) -> Operation:
        """Parse one line of a history. Raises HistoryError."""
        try:
            raw = json.loads(line)
            returned = UNKNOWN if raw["return"] is None else float(raw["return"])
            operation = cls(
                number, str(raw["client"]), float(raw["call"]), returned, raw["op"], raw["args"], raw["result"]
            )
        except (ValueError, KeyError, TypeError) as error:
            raise HistoryError(f"line {number} is not an operation: {error!r}") from error
        if (operation.returned == UNKNOWN) != operation.unknown:
            raise HistoryError(f"line {number}: return and result must both be set, or both be null")
        if operation.returned < operation.call:
            raise HistoryError(f"line {number} returns before its call")
        return operation

    def __str__(self) -> str:
        end = "never" if self.unknown else f"{self.returned:.6f}"
        result = "unknown" if self.result is None else _compact(self.result)
        return f"#{self.number} {self.client} [{self.call:.6f} … {end}] {self.op} {_compact(self.args)} → {result}"


class Recorder:
    """Records operations in the order of their responses. Threads and tasks may share it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._operations: list[Operation] = []

    @property
    def operations(self) -> Sequence[Operation]:
        """All operations that have been recorded so far."""
        with self._lock:
            return tuple(self._operations)

    def now(self) -> float:
        """Return the time of a call. Take it before the request is sent."""
        return self._clock()

    def returned(self, client: str, call: float, op: str, args: Mapping[str, Any], result: Mapping[str, Any]) -> None:
        """Record an operation with its response. Call `returned` only after the response has arrived."""
        self._add(client, call, self._clock(), op, args, result)

    def refused(self, client: str, call: float, op: str, args: Mapping[str, Any], error: str) -> None:
        """Record a write that was certainly not applied, or a read that failed."""
        self._add(client, call, self._clock(), op, args, {"error": error})

    def never_returned(self, client: str, call: float, op: str, args: Mapping[str, Any]) -> None:
        """Record an operation with an unknown outcome. The client must continue with another client ID."""
        self._add(client, call, UNKNOWN, op, args, None)

    def _add(
        self,
        client: str,
        call: float,
        returned: float,
        op: str,
        args: Mapping[str, Any],
        result: Mapping[str, Any] | None,
    ) -> None:
        with self._lock:
            number = len(self._operations) + 1
            self._operations.append(Operation(number, client, call, returned, op, args, result))


def load(path: Path) -> list[Operation]:
    """Read a history.

    Raises:
        HistoryError: a line is not an operation.
        OSError: the file cannot be read.
    """
    with path.open(encoding="utf-8") as lines:
        return [Operation.from_json(number, line) for number, line in enumerate(lines, 1) if line.strip()]


def dump(path: Path, operations: Iterable[Operation]) -> None:
    """Write a history. Raises OSError."""
    path.write_text("".join(f"{operation.to_json()}\n" for operation in operations), encoding="utf-8")


def check_form(operations: Sequence[Operation], keys_of: Callable[[Operation], Iterable[str]]) -> None:
    """Check that a history follows the rules in the docstring of this module.

    Args:
        operations: the history.
        keys_of: function that returns the keys that an operation uses.

    Raises:
        HistoryError: the history violates a rule.
    """
    last: dict[str, Operation] = {}
    for operation in sorted(operations, key=lambda operation: (operation.call, operation.returned)):
        before = last.get(operation.client)
        if before is not None and before.returned > operation.call:
            raise HistoryError(
                f"client {operation.client} calls #{operation.number} before its #{before.number} returned"
            )
        last[operation.client] = operation
    _check_values(operations)
    uses = Counter(key for operation in operations for key in keys_of(operation))
    for key, count in uses.most_common(1):
        if count > OPERATIONS_PER_KEY_MAX:
            raise HistoryError(f"key {key!r} has {count} operations (allowed: {OPERATIONS_PER_KEY_MAX})")


def values_written(op: str, args: Mapping[str, Any]) -> Iterator[str]:
    """Yield all values that an operation can write, in any branch of a transaction."""
    if op == "txn":
        for branch in ("then", "otherwise"):
            for inner in args.get(branch, ()):
                yield from values_written(inner["op"], inner["args"])
    elif op in ("put", "cas"):
        yield args["value"]


def _check_values(operations: Sequence[Operation]) -> None:
    writers: dict[str, int] = {}
    for operation in operations:
        for value in values_written(operation.op, operation.args):
            if writers.setdefault(value, operation.number) != operation.number or not isinstance(value, str):
                raise HistoryError(
                    f"#{writers[value]} and #{operation.number} both write {value!r}: values must be unique"
                )


def _compact(mapping: Mapping[str, Any]) -> str:
    return " ".join(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in mapping.items())
