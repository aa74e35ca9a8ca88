"""Hashes passwords on a few threads. Hashing a password takes about 50 ms, and the event loop must send heartbeats.

etcd's Go client logs in before every stream, so all clients of a failed member log in at once. Equal checks therefore
share one hash, and the right password of each user is remembered as an HMAC, whose key exists only in this process.

A remembered password must not make guessing faster. If it were accepted while other checks wait or are refused, a caller
could send thousands of guesses, and see which one succeeds without any hash. It therefore waits for the user's earlier
checks, even if their callers have left, and it is refused like any other while the queue is full.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from collections import OrderedDict
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

from raftkv.errors import TOO_MANY_REQUESTS, ResourceExhausted
from raftkv.state.auth import passwords

AT_ONCE: Final = 2
"""Number of threads."""
WAITING_MAX: Final = 500
"""Maximum number of passwords that wait to be hashed. With a longer queue, requests would time out in it."""
REMEMBERED_MAX: Final = 100_000
"""Beyond this number of users, a new one replaces the user whose last login is the oldest."""

T = TypeVar("T")


class PasswordWork:
    """Runs the threads on which a node hashes passwords. Use this object only on the event loop."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="raftkv-passwords")
        self._in_flight: dict[Hashable, asyncio.Future[Any]] = {}
        self._secret = secrets.token_bytes(32)
        self._remembered: OrderedDict[str, bytes] = OrderedDict()
        """The HMAC of each user's last successful check. It covers the stored hash, which a new password changes."""
        self._last_checks: dict[str, asyncio.Future[bool]] = {}
        """The newest check of each user, while it is in progress."""

    async def hashed(self, password: str) -> str:
        """Return the hash of a password. Raises ResourceExhausted if too many passwords wait to be hashed."""
        salt = secrets.token_bytes(passwords.SALT_BYTES)
        return await self.run(salt, partial(passwords.hashed, password, salt=salt))

    async def is_right(self, user: str, password: str, stored_hash: str) -> bool:
        """Check a password against the user's stored hash. Raises ResourceExhausted if too many passwords wait."""
        self._check_room()
        digest = hmac.digest(self._secret, repr((user, stored_hash, password)).encode(), "sha256")
        if self._remembered.get(user) == digest:
            self._remembered.move_to_end(user)
            if user in self._last_checks:
                await asyncio.wait([self._last_checks[user]])
            return True
        check = self._in_flight.get(digest)
        if check is None:
            check = self._last_checks[user] = self._begin(digest, partial(passwords.is_right, password, stored_hash))
            check.add_done_callback(partial(self._checked, user, digest))
        return await asyncio.shield(check)

    def _checked(self, user: str, digest: bytes, check: asyncio.Future[bool]) -> None:
        if self._last_checks.get(user) is check:
            del self._last_checks[user]
        if check.cancelled() or check.exception() is not None or not check.result():
            return
        self._remembered[user] = digest
        self._remembered.move_to_end(user)
        if len(self._remembered) > REMEMBERED_MAX:
            self._remembered.popitem(last=False)

    async def run(self, key: Hashable, work: Callable[[], T]) -> T:
        """Run `work` on one of the threads, or share the result of work in progress that has an equal `key`.

        Raises:
            ResourceExhausted: too many passwords are waiting.
        """
        self._check_room()
        result: asyncio.Future[T] = self._in_flight.get(key) or self._begin(key, work)
        return await asyncio.shield(result)

    def _check_room(self) -> None:
        if len(self._in_flight) >= WAITING_MAX:
            raise ResourceExhausted(TOO_MANY_REQUESTS)

    def _begin(self, key: Hashable, work: Callable[[], T]) -> asyncio.Future[T]:
        result = self._in_flight[key] = asyncio.get_running_loop().run_in_executor(self._threads, work)
        result.add_done_callback(lambda _: self._in_flight.pop(key))
        return result

    def close(self) -> None:
        """Stop the threads without waiting for hashes in progress."""
        self._threads.shutdown(wait=False, cancel_futures=True)
