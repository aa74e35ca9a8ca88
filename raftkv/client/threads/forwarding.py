"""Turns the methods of the asyncio classes into those of the blocking classes, with their signatures and docstrings.

| | the method runs | for |
|---|---|---|
| `blocking` | in the calling thread; only its requests go to the event loop | keys, transactions, jobs |
| `on_loop` | on the client's event loop, while the thread waits | objects with tasks: leases, locks, elections |
| `converted`, `forwarded_property` | in the calling thread, and never waits | plain methods, properties |
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import update_wrapper
from typing import Any, Concatenate, ParamSpec, TypeVar

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


def blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Run a coroutine method in the calling thread. Its object must send its requests through a `BlockingSender`."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return finished(_begun(self, method, self, *args, **kwargs))

    update_wrapper(call, method)
    return with_docstring_of(method)(call)


def on_loop(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Run a coroutine method of `self._inner` on the event loop of `self._runner`. It must accept `timeout`."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        timeout: Any = kwargs.get("timeout")
        result: T = self._runner.run(lambda _: _begun(self, method, self._inner, *args, **kwargs), timeout)
        return result

    update_wrapper(call, method)
    return with_docstring_of(method)(call)


def converted(method: Callable[Concatenate[Any, P], S], convert: Callable[[S], T]) -> Callable[Concatenate[Any, P], T]:
    """Call a plain method, and pass its result to the class `convert`."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return convert(method(self, *args, **kwargs))

    update_wrapper(call, method)
    vars(call)["__signature__"] = inspect.signature(method).replace(return_annotation=convert.__name__)
    return with_docstring_of(method)(call)


def forwarded_property(source: Any) -> Any:
    """Read the property `source` of `self._inner`. Annotate the attribute, so that type checkers see its type."""
    return property(lambda self: source.__get__(self._inner), doc=source.__doc__)


def with_docstring_of(method: Callable[..., object]) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Copy the docstring of `method`, without `await` and `async` in the examples."""

    def describe(own: Callable[P, T]) -> Callable[P, T]:
        own.__doc__ = (method.__doc__ or "").replace("await ", "").replace("async ", "")
        return own

    return describe


def finished(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise AssertionError(f"{coroutine!r} has suspended a thread that has no event loop")


async def settled(result: Any) -> Any:
    """Return the result of a method of either client, which is awaited if necessary."""
    return await result if inspect.isawaitable(result) else result


def _begun(subject: object, method: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    try:
        return method(*args, **kwargs)
    except TypeError as error:  # Wrong arguments. The text must name the blocking class.
        raise TypeError(
            str(error).replace(method.__qualname__, f"{type(subject).__name__}.{method.__name__}", 1)
        ) from None
