"""Hashes passwords on a few threads. Hashing a password takes about 50 ms, and the event loop must send heartbeats."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from raftkv.errors import TOO_MANY_REQUESTS, ResourceExhausted
from raftkv.state.auth import passwords

AT_ONCE: Final = 2
WAITING_MAX: Final = 500
"""Maximum number of passwords that wait to be hashed. With a longer queue, requests would time out in it."""

T = TypeVar("T")


class PasswordWork:
    """Runs the threads on which a node hashes passwords. Use this object only on the event loop."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="raftkv-passwords")
        self._under_way = 0

    async def hashed(self, password: str) -> str:
        """Return the hash of a password. Raises ResourceExhausted if too many passwords wait to be hashed."""
        return await self.run(partial(passwords.hashed, password, salt=secrets.token_bytes(passwords.SALT_BYTES)))

    async def is_right(self, password: str, kept: str) -> bool:
        return await self.run(partial(passwords.is_right, password, kept))

    async def run(self, work: Callable[[], T]) -> T:
        """Run `work` on one of the threads. Raises ResourceExhausted if too many passwords are waiting."""
        if self._under_way >= WAITING_MAX:
            raise ResourceExhausted(TOO_MANY_REQUESTS)
        self._under_way += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        finally:
            self._under_way -= 1

    def close(self) -> None:
        """Stop the threads without waiting for hashes in progress."""
        self._threads.shutdown(wait=False, cancel_futures=True)
