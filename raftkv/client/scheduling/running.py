"""Checks the function of a periodic job: before the first run, and after each call."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from raftkv.errors import ConfigError


def check_function(job: Callable[[Any], Any]) -> None:
    """Check that a call of `job` with one argument can run its code.

    Raises:
        ConfigError: it is not a function, is a generator function, or takes other arguments.
    """
    if not callable(job):
        raise ConfigError(f"job is {job!r}; allowed: a function that takes the run as its argument")
    if inspect.isgeneratorfunction(job) or inspect.isasyncgenfunction(job):
        raise ConfigError(f"{job!r} is a generator function, so a call runs none of its code; allowed: no yield")
    try:
        signature = inspect.signature(job, follow_wrapped=False)  # A decorator might add or remove arguments.
    except ValueError:  # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError as error:
        raise ConfigError(f"{job!r} must take the run as its only argument: {error}") from None


def check_result(result: object, *, may_be_awaitable: bool) -> None:
    """Check that a job has done its work, and has not only returned an object that would do it.

    Args:
        result: what the job has returned.
        may_be_awaitable: whether objects such as tasks are accepted, which run without being awaited.

    Raises:
        TypeError: the result is a coroutine, a generator or another awaitable object.
    """
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(f"the job has returned {result!r}, whose code has not run; iterate over it in the job")
    if inspect.iscoroutine(result):
        result.close()
    elif may_be_awaitable or not inspect.isawaitable(result):
        return
    raise TypeError(
        f"the job has returned {result!r}, which was not awaited; await it, with a client from raftkv.aio.connect"
    )
