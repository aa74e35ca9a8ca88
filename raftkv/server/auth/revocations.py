"""Revokes the tokens of users who have logged out.

This member refuses such a token at once. The others do so when they apply its `SignOut`, which needs a quorum. The
member proposes it until it is applied, or the token has expired.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from raftkv.errors import Outcome, RequestError, Unavailable
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.state.auth import THE_NODE
from raftkv.state.auth.tokens import Tokens

log = logging.getLogger("raftkv.server")

PROPOSE_S: Final = 5.0
RETRY_S: Final = 0.5
NOT_REVOKED_YET: Final = "raftkv: this member refuses the token, and revokes it at the others when it has a quorum"


class Revocations:
    """The stored tokens that this member has still to revoke. Their number is limited as that of all `tokens` is."""

    def __init__(self, node: Node, tokens: Callable[[], Tokens]) -> None:
        self._node = node
        self._tokens = tokens
        self._pending: dict[bytes, asyncio.Event] = {}
        """By digest, the event that is set when the store no longer has the token."""
        self._has_pending = asyncio.Event()

    def is_pending(self, digest: bytes) -> bool:
        return digest in self._pending

    async def revoke(self, digest: bytes, *, timeout_s: float) -> None:
        """Revoke a stored token. After the timeout, this raises Unavailable, and `run` keeps trying."""
        is_revoked = self._pending.setdefault(digest, asyncio.Event())
        self._has_pending.set()
        try:
            await asyncio.wait_for(is_revoked.wait(), timeout_s)
        except TimeoutError:
            raise Unavailable(NOT_REVOKED_YET, outcome=Outcome.UNKNOWN) from None

    async def run(self) -> None:
        """Propose the revocations, until the task is cancelled."""
        while True:
            await self._has_pending.wait()
            for digest in list(self._pending):
                await self._propose(digest)
                if self._tokens().find(digest) is None:
                    self._pending.pop(digest).set()
            if self._pending:
                await asyncio.sleep(RETRY_S)
            else:
                self._has_pending.clear()

    async def _propose(self, digest: bytes) -> None:
        command = store_pb2.Command(sign_out=store_pb2.SignOut(digest=digest))
        commands = store_pb2.BatchRequest(commands=(command,)).SerializeToString()
        try:
            await self._node.submit(commands, 1, caller=THE_NODE, timeout_s=PROPOSE_S)
        except RequestError as error:
            log.debug("a token is revoked later: %s", error)
