"""Lets a member check logins by itself while it cannot reach a quorum.

Every member has all users, roles and password hashes. Without a quorum, a member might lack the latest changes of
users, so there are two restrictions.

- `UserFreshness` limits how long a member accepts logins without a confirmation by a quorum.
- `LocalTokens` issues tokens that are valid at this member only, because they cannot be recorded in the log.

A removed user can still log in at a member that has not applied the removal. The user cannot read data that was written
after the removal, however, because a member applies log entries in order.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.node import Node
from raftkv.state.auth import Caller
from raftkv.state.auth.tokens import digest_of

UNCONFIRMED_S_MAX: Final = 24 * 3600.0
"""A member accepts logins for this long after its start, or after a quorum last confirmed its users."""
RECONNECT_S: Final = 2.0
"""How long requests wait for a lost quorum to return. Most interruptions are shorter. Without the wait, a member would
refuse a valid token that has not been replicated to it yet.
"""
RETRY_S: Final = 0.05
TOKEN_BYTES: Final = 24
LOCAL_TOKENS_MAX: Final = 10_000
"""Beyond this number, a new local token replaces the least recently used one."""


class UserFreshness:
    """Tracks when a quorum last confirmed that this member has every change of users and roles.

    Attributes:
        is_outdated: whether the last confirmation was more than `UNCONFIRMED_S_MAX` ago.
    """

    def __init__(self, node: Node, *, clock: Callable[[], float]) -> None:
        self._node = node
        self._clock = clock
        self._confirmed_at = clock()
        self._lost_at: float | None = None
        """Time of the first failure to reach a quorum since the last confirmation, on the event loop's clock."""
        self.is_outdated = False

    async def confirm(self, *, timeout_s: float) -> bool:
        """Wait until this member has applied every change that was acknowledged before this call.

        Returns:
            Whether a quorum has answered in time.
        """
        loop_time = asyncio.get_running_loop().time
        end = loop_time() + timeout_s
        while True:
            began = self._clock()
            try:
                await self._node.read(lambda _: None, timeout_s=end - loop_time())
            except (Unavailable, DeadlineExceeded):
                if self._lost_at is None:
                    self._lost_at = loop_time()
                if loop_time() + RETRY_S >= min(end, self._lost_at + RECONNECT_S):
                    self.is_outdated = self._clock() - self._confirmed_at > UNCONFIRMED_S_MAX
                    return False
            else:
                self._confirmed_at, self._lost_at, self.is_outdated = began, None, False
                return True
            await asyncio.sleep(RETRY_S)


class LocalTokens:
    """Login tokens that are valid at this member only, for `ttl_s` after their last use."""

    def __init__(self, ttl_s: float, *, clock: Callable[[], float]) -> None:
        self._ttl_s = ttl_s
        self._clock = clock
        self._used: OrderedDict[bytes, tuple[Caller, float]] = OrderedDict()
        """The user and the last use of each token, by digest, the least recently used first."""

    def issue(self, caller: Caller) -> str:
        """Return a new login token for a user who has sent the right password."""
        self._drop_expired()
        if len(self._used) >= LOCAL_TOKENS_MAX:
            self._used.popitem(last=False)
        token = new_token()
        self._used[digest_of(token)] = caller, self._clock()
        return token

    def find(self, digest: bytes) -> Caller | None:
        """Return the user of this token, and count the token as used; None if it is unknown or has expired."""
        self._drop_expired()
        if digest not in self._used:
            return None
        caller, _ = self._used[digest]
        self._used[digest] = caller, self._clock()
        self._used.move_to_end(digest)
        return caller

    def revoke(self, digest: bytes) -> bool:
        """Remove a token, and return whether it was one of these."""
        return self._used.pop(digest, None) is not None

    def _drop_expired(self) -> None:
        oldest_use = self._clock() - self._ttl_s
        while self._used and next(iter(self._used.values()))[1] <= oldest_use:
            self._used.popitem(last=False)


def new_token() -> str:
    return secrets.token_urlsafe(TOKEN_BYTES)
