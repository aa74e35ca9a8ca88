"""Defines an object that passes the result of a request to a function."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.errors import RequestError


class Reply:
    """Calls a function as soon as the result of a request, or its error, is known.

    A `Reply` can replace an asyncio future, but has only the methods that proposals and reads need. If this class were
    an asyncio future, the event loop would pass on the result only in its next iteration.

    Args:
        respond: function that is called with the result or a RequestError.
        deadline: the group of requests with the same deadline (`Deadlines.add`). When the reply has its result, it is
            removed from this group.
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
