"""Finds the users with the empty password, which data from etcd and old data can have.

Only hashing shows it. Each stored hash is therefore checked once, in the background, and only after a status report (as
for `raftkv doctor`) has asked for it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.errors import ResourceExhausted
from raftkv.pb import report_pb2
from raftkv.server.auth.password_work import PasswordWork
from raftkv.state.auth import UserTable, passwords

FIRST_WAIT_S: Final = 0.5
"""A report that begins a search waits this long, which is enough for about ten users."""
PAUSE_FACTOR: Final = 4
"""After that time, the search takes a fifth of one core."""
NAMES_MAX: Final = 10


class EmptyPasswords:
    """The results for the hashes in the current user table. Use this object only on the event loop."""

    def __init__(self, users: Callable[[], UserTable], work: PasswordWork) -> None:
        self._users = users
        self._work = work
        self._is_empty: dict[str, bool] = {}
        self._search: asyncio.Task[None] | None = None

    async def poll(self) -> report_pb2.EmptyPasswords:
        """Return the results so far, and check the other hashes."""
        if self._search is not None and self._search.done():
            search, self._search = self._search, None
            search.result()
        hashes = {name: user.password for name, user in self._users().users.items() if user.password}
        if self._search is None:
            self._is_empty = {
                stored_hash: self._is_empty[stored_hash]
                for stored_hash in hashes.values()
                if stored_hash in self._is_empty
            }
            root_first = [hashes[name] for name in sorted(hashes, key=lambda name: name != "root")]
            if unchecked := [stored_hash for stored_hash in root_first if stored_hash not in self._is_empty]:
                self._search = asyncio.create_task(self._check(unchecked), name="raftkv-empty-passwords")
                await asyncio.wait([self._search], timeout=FIRST_WAIT_S)
        names = [name for name, stored_hash in hashes.items() if self._is_empty.get(stored_hash)]
        return report_pb2.EmptyPasswords(
            users=sorted(names, key=lambda name: (name != "root", name))[:NAMES_MAX],
            count=len(names),
            unchecked=sum(stored_hash not in self._is_empty for stored_hash in hashes.values()),
        )

    async def _check(self, hashes: list[str]) -> None:
        paced_from = time.monotonic() + FIRST_WAIT_S
        with suppress(ResourceExhausted):  # Logins go first. The next report continues the search.
            for stored_hash in hashes:
                began = time.monotonic()
                self._is_empty[stored_hash] = await self._work.run(
                    stored_hash, partial(passwords.is_right, "", stored_hash)
                )
                if began > paced_from:
                    await asyncio.sleep(PAUSE_FACTOR * (time.monotonic() - began))

    def close(self) -> None:
        if self._search is not None:
            self._search.cancel()
