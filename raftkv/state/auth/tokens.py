"""Stores login tokens by their digest, with the time of their last use.

Tokens are replicated, so every member accepts them, and they survive the node that created them. Members regularly
report which tokens were used, and tokens that are not used expire by the replicated clock (`raftkv.state.lease`).
Members store only a digest of each token, and only the user who logged in has the token itself.
"""

from __future__ import annotations

import hashlib
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from heapq import heapify, heappop, heappush
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.errors import CorruptionError
from raftkv.pb import store_pb2
from raftkv.state.auth.caller import Caller
from raftkv.state.replicated_limits import TOKENS_MAX, TOKENS_PER_USER_MAX, USE_REPORTS_PER_TTL

DIGEST_BYTES: Final = 16
CLOCK_EVERY_MS: Final = 60_000
"""While tokens exist, the leader advances the replicated clock at least this often, however long their TTL is."""


def digest_of(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()[:DIGEST_BYTES]


@dataclass(frozen=True, slots=True)
class Token:
    """A login token of a user."""

    caller: Caller
    ttl_ms: int
    used_at_ms: int
    """Time of the last use, by the replicated clock."""

    @property
    def deadline_ms(self) -> int:
        """Time at which the token expires, by the replicated clock. It includes a margin, because that clock might have
        been behind when `used_at_ms` was recorded.
        """
        return self.used_at_ms + self.ttl_ms + self.ttl_ms // USE_REPORTS_PER_TTL

    def encode(self) -> bytes:
        user, revision, _ = self.caller
        record = store_pb2.TokenRecord(
            user=user, auth_revision=revision, ttl_ms=self.ttl_ms, used_at_ms=self.used_at_ms
        )
        return record.SerializeToString(deterministic=True)

    @staticmethod
    def decode(data: bytes) -> Token:
        """The inverse of `encode`. Raises CorruptionError."""
        try:
            record = store_pb2.TokenRecord.FromString(data)
        except DecodeError as error:
            raise CorruptionError(f"a stored token is malformed: {error}") from error
        return Token(Caller(sys.intern(record.user), record.auth_revision), record.ttl_ms, record.used_at_ms)


class Tokens:
    """All login tokens of the cluster. Changed tokens are recorded until `take_changed` returns them."""

    def __init__(self, tokens: Mapping[bytes, Token] | None = None) -> None:
        self._tokens = dict(tokens or {})
        self._digests: defaultdict[str, set[bytes]] = defaultdict(set)
        """For each user name, the digests of the user's login tokens."""
        for digest, token in self._tokens.items():
            self._digests[token.caller.user].add(digest)
        self._deadlines = [(token.deadline_ms, digest) for digest, token in self._tokens.items()]
        """Heap of (deadline, digest) for all tokens. Using a token does not update its entry, so the deadline in an
        entry can be earlier than the real one.
        """
        heapify(self._deadlines)
        self._uses: dict[str, list[tuple[int, bytes]]] = {}
        """For each user whose tokens are being replaced, a heap of (time of last use, digest). As in `_deadlines`,
        the time in an entry can be earlier than the real one.
        """
        self._changed: set[bytes] = set()
        self.clock_every_ms = CLOCK_EVERY_MS
        """While login tokens exist, the leader advances the replicated clock at least once in this interval."""
        for token in self._tokens.values():
            self._note_ttl(token)

    def __len__(self) -> int:
        return len(self._tokens)

    def find(self, digest: bytes) -> Caller | None:
        """Return the caller who received the token with this digest, or None if the token is unknown. Thread-safe."""
        token = self._tokens.get(digest)
        return None if token is None else token.caller

    def add(self, digest: bytes, caller: Caller, *, ttl_ms: int, now_ms: int, limits_all: bool = True) -> None:
        """Store a new token. If its user is at the limit, remove the user's least recently used token. With
        `limits_all`, the user who has most loses one in the same way if there are `TOKENS_MAX` tokens.
        """
        if digest in self._tokens:
            return
        token = Token(caller._replace(user=sys.intern(caller.user)), ttl_ms, now_ms)
        if len(self._digests.get(caller.user, ())) >= TOKENS_PER_USER_MAX:
            self._forget(self._least_used(caller.user))
        elif limits_all and len(self._tokens) >= TOKENS_MAX:
            _, user = max((len(digests), user) for user, digests in self._digests.items())
            self._forget(self._least_used(user))
        if caller.user in self._uses:
            heappush(self._uses[caller.user], (now_ms, digest))
        self._digests[caller.user].add(digest)
        self._tokens[digest] = token
        self._changed.add(digest)
        self._note_ttl(token)
        heappush(self._deadlines, (token.deadline_ms, digest))
        if len(self._deadlines) > 2 * len(self._tokens) + TOKENS_PER_USER_MAX:  # Most entries in the heap are outdated.
            self._deadlines = [(token.deadline_ms, one) for one, token in self._tokens.items()]
            heapify(self._deadlines)

    def _least_used(self, user: str) -> bytes:
        """Return the user's least recently used token."""
        uses = self._uses.get(user)
        if uses is None:
            uses = [(self._tokens[one].used_at_ms, one) for one in self._digests[user]]
            heapify(uses)
            self._uses[user] = uses
        while True:
            used_at_ms, digest = heappop(uses)
            token = self._tokens.get(digest)
            if token is not None and token.used_at_ms == used_at_ms:
                return digest
            if token is not None:
                heappush(uses, (token.used_at_ms, digest))

    def use(self, digests: Iterable[bytes], now_ms: int) -> None:
        """Record that the login tokens with these digests were used at the time `now_ms`."""
        for digest in digests:
            token = self._tokens.get(digest)
            if token is not None and token.used_at_ms != now_ms:
                self._tokens[digest] = replace(token, used_at_ms=now_ms)
                self._changed.add(digest)

    def expire(self, now_ms: int) -> None:
        """Remove expired tokens."""
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            _, digest = heappop(self._deadlines)
            token = self._tokens.get(digest)
            if token is None:
                continue
            if token.deadline_ms <= now_ms:
                self._uses.pop(token.caller.user, None)
                self._forget(digest)
            else:
                heappush(self._deadlines, (token.deadline_ms, digest))

    def revoke(self, digest: bytes) -> None:
        """Remove a token, if it exists."""
        token = self._tokens.get(digest)
        if token is not None:
            self._uses.pop(token.caller.user, None)  # It would grow with each login that ends in this way.
            self._forget(digest)

    def forget_user(self, user: str) -> None:
        """Remove the tokens of a user who was deleted or has a new password."""
        for digest in list(self._digests.get(user, ())):
            self._forget(digest)

    def clear(self) -> None:
        """Remove all tokens."""
        for digest in list(self._tokens):
            self._forget(digest)

    def take_changed(self) -> list[tuple[bytes, Token | None]]:
        """Return the tokens that have changed since the previous call, with their digests; a removed token is None."""
        changed = sorted(self._changed)
        self._changed.clear()
        return [(digest, self._tokens.get(digest)) for digest in changed]

    def _note_ttl(self, token: Token) -> None:
        self.clock_every_ms = min(self.clock_every_ms, token.ttl_ms // USE_REPORTS_PER_TTL)

    def _forget(self, digest: bytes) -> None:
        user = self._tokens.pop(digest).caller.user
        self._digests[user].remove(digest)
        if not self._digests[user]:
            del self._digests[user]
            self._uses.pop(user, None)
        if not self._tokens:
            self.clock_every_ms = CLOCK_EVERY_MS
        self._changed.add(digest)
