"""Ends a `with` block whose `__enter__` or `__exit__` was interrupted by a signal handler's exception.

No `try` can cover the first step of `__exit__`. But a `with` statement looks up `__exit__` before it calls `__enter__`,
and keeps the result exactly as long as it runs. `interrupt_safe_exit` therefore gives each statement its own callable.
If Python frees this callable before it has returned, the block was interrupted, even if the program still has the lock
or lease.

Not covered: `ExitStack`, and explicit calls of `__enter__`. A program can use them to keep a block open on purpose.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from raftkv.errors import RaftkvError, RequestError

Exit = TypeVar("Exit", bound=Callable[..., Any])


def interrupt_safe_exit(method: Exit) -> Exit:
    """Decorate the `__exit__` of a class whose `__enter__` calls `if_interrupted`."""
    return cast("Exit", _GuardedExit(method))


def if_interrupted(manager: object, clean_up: Callable[[], object]) -> None:
    """Call `clean_up` if the `with` statement that is now entering `manager` ends without a complete `__exit__`.

    This includes a failure of `__enter__`. `clean_up` must accept any state, and should not wait for a server.
    """

    def on_freed(_: object) -> None:
        with suppress(RequestError):  # The exception that has ended the block is on its way to the program.
            clean_up()

    looked_up = _lookups(manager).pop(threading.get_ident(), None)
    if looked_up is not None and (statement := looked_up()) is not None:
        guards = statement.args[0]
        guards.append(weakref.ref(statement, on_freed))


class _GuardedExit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, owner: type | None = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        statement = partial(self._exit, [], manager)  # Python would free a bound method before it calls it.
        _lookups(manager)[threading.get_ident()] = weakref.ref(statement)
        return statement

    def _exit(self, guards: list[object], /, *args: object, **kwargs: object) -> Any:
        try:
            result = self._method(*args, **kwargs)
        except RaftkvError:
            guards.clear()
            raise
        guards.clear()
        return result


def _lookups(manager: object) -> dict[int, weakref.ref[partial[Any]]]:
    """Return the `__exit__` that each thread has looked up last."""
    lookups: dict[int, weakref.ref[partial[Any]]] = vars(manager).setdefault("_exit_lookups", {})
    return lookups
