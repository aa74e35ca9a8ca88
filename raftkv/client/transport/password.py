"""Gets the password of each login from a function of the program, which might block, raise, or be out of date.

The function runs on a thread of its own, and all connections share one call. If it is slow or raises, the login uses the
last password that a server has accepted. Without one, the login fails for now, and the client waits as in an outage.

If the last password is rejected, the login waits for the function. It calls it again after a failure, or after 5 s.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from raftkv.net.credentials import secret_text
from raftkv.system.daemon_call import DaemonCall

log = logging.getLogger("raftkv.client")

PasswordFunction = Callable[[], str | Awaitable[str]]

WAIT_S: Final = 0.1
"""Time for which a login waits for the function. After much longer, the client would consider its server silent."""
HUNG_S: Final = 5.0
"""After this time without a result, the function is called once more. The first result counts."""
UNTRIED_S: Final = 10.0
"""A result that no server has accepted or rejected is kept for this time. After a long outage, it might be old."""
CALLS_MAX: Final = 8
"""While this many calls hang, no further one begins."""
PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 1.0
"""The pause after a failure doubles up to this time. Each wrong password costs the server a hash."""


class NoPassword(Exception):
    """There is no usable password now. The text says why, and contains nothing that the function has produced."""


class PasswordSource:
    """The function of one client, with its calls in progress."""

    def __init__(self, function: PasswordFunction) -> None:
        self._function = function
        self._calls: list[Future[str]] = []
        self._called_at = 0.0
        self._process = os.getpid()
        self._accepted: str | None = None
        """The last password that a server has accepted, until one rejects it."""
        self._untried = ""
        self._untried_until = 0.0
        """The function's last result, which serves further logins until this time if its own gets no response."""
        self._is_fallback = False
        """Whether the last login has used that password instead of a result of the function."""
        self.has_logged_in = False
        self._last_error = ""
        self._pause_s = 0.0
        self._paused_until = 0.0

    @property
    def is_waiting(self) -> bool:
        """Whether `get` would fail now."""
        now = time.monotonic()
        if self._accepted is not None or now < self._untried_until:
            return False
        is_slow = now > self._called_at + WAIT_S and not self._is_call_due() and not self._has_result()
        return is_slow or now < self._paused_until

    async def get(self) -> str:
        """Return the password for a login, or raise NoPassword. Both take at most about `WAIT_S`."""
        if time.monotonic() < self._untried_until:
            return self._untried
        if time.monotonic() >= self._paused_until and (password := await self._ask()) is not None:
            self._is_fallback = False
            if self._accepted is None:
                self._untried, self._untried_until = password, time.monotonic() + UNTRIED_S
            return password
        if self._accepted is not None:
            self._is_fallback = True
            return self._accepted
        await asyncio.sleep(PAUSE_MIN_S / 10)  # The caller might try again at once.
        raise NoPassword(self._last_error)

    def accept(self, password: str) -> None:
        """Record a successful login."""
        self._accepted, self.has_logged_in = password, True
        self._untried, self._untried_until = "", 0.0
        if not self._is_fallback:
            self._pause_s = self._paused_until = 0.0

    def discard(self, password: str) -> None:
        """Record that a login has failed with a server's response, so that the next one calls the function again."""
        if password == self._untried:
            self._untried, self._untried_until = "", 0.0

    def reject(self, password: str) -> str:
        """Record that a server has rejected a password, and return why there is none."""
        if password == self._accepted:
            self._accepted = None
        if not self._is_fallback:
            self._fail("the server rejects the password from the password function")
        return self._last_error

    async def _ask(self) -> str | None:
        if self._accepted is not None and self._has_result():
            self._calls = []  # An earlier login has done without this result, which might be old.
        try:
            if self._is_call_due():
                work = partial(self._call, asyncio.get_running_loop())
                self._calls.append(DaemonCall(work, name="raftkv-password").start())
                self._called_at = time.monotonic()
        except RuntimeError as error:  # No thread can start, for example at the end of the program.
            self._fail("the password function cannot be called", error)
            return None
        calls = list(self._calls)  # Another connection might take the result first.
        while not any(call.done() for call in calls) and time.monotonic() < self._called_at + WAIT_S:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        done = next((call for call in reversed(calls) if call.done()), None)
        if done is None:
            self._last_error = "the password function has not returned"
            return None
        self._calls = [call for call in self._calls if call not in calls]
        if (failure := done.exception()) is not None:
            self._fail(f"the password function has raised {type(failure).__name__}", failure)
            return None
        return done.result()

    def _has_result(self) -> bool:
        return any(call.done() for call in self._calls)

    def _is_call_due(self) -> bool:
        if self._process != os.getpid():  # The threads have stayed in the parent process.
            self._process, self._calls = os.getpid(), []
        is_hung = time.monotonic() > self._called_at + HUNG_S
        return not self._calls or (is_hung and len(self._calls) < CALLS_MAX and not self._has_result())

    def _call(self, loop: asyncio.AbstractEventLoop) -> str:
        password: object = self._function()
        if inspect.isawaitable(password):
            password = asyncio.run_coroutine_threadsafe(_awaited(password), loop).result()
        if not isinstance(password, str):
            raise TypeError(f"the password function has returned a {type(password).__name__}; allowed: a str")
        return secret_text(password, "the result of the password function")

    def _fail(self, last_error: str, error: BaseException | None = None) -> None:
        if not self._pause_s or last_error != self._last_error:
            log.warning("%s", last_error, exc_info=error)
        self._last_error = last_error
        self._pause_s = min(max(2 * self._pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
        self._paused_until = time.monotonic() + self._pause_s

    def __reduce__(self) -> tuple[Any, ...]:
        return PasswordSource, (self._function,)


async def _awaited(result: Awaitable[object]) -> object:
    return await result
