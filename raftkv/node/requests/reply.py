"""Defines an object that passes the result of a request to a function."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.errors import RequestError


class Reply:
    """Calls a function as soon as a request has its result. An asyncio future would wait for the next loop iteration.

    Args:
        respond: called with the result or a RequestError.
        deadline: the group from `Deadlines.add`, which the reply leaves when it has its result.
    """

    __slots__ = ("_deadline", "_is_done", "_respond")

    def __init__(self, respond: Callable[[Any], None], deadline: dict[Any, Callable[[], None]]) -> None:
        self._respond = respond
        self._deadline = deadline
        self._is_done = False

    def done(self) -> bool:
        return self._is_done

    def cancel(self) -> None:
        """Record that nobody waits for the result any more."""
        self._is_done = True
        self._deadline.pop(self, None)

    def set_result(self, result: Any) -> None:
        self.cancel()
        self._respond(result)

    def set_exception(self, error: RequestError) -> None:
        self.set_result(error)
