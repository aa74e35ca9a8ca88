"""Clients of tier two with a session: they send a write of unknown outcome again, with the same number, to another
node.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

from raftkv.errors import Outcome, RequestError, Unavailable
from raftkv.pb import store_pb2
from tests.sim.nodes.member import Member

ATTEMPTS = 4
Write = Callable[[Member, store_pb2.Command, float], Awaitable[Any]]


class Session:
    """The session of one client. Its history has one operation for all copies, so a write applied twice would show."""

    def __init__(self, write: Write, members: dict[int, Member], rng: random.Random) -> None:
        self._write = write
        self._members = members
        self._rng = rng
        self._id = 0
        self._sequence = 0

    async def write(self, member: Member, command: store_pb2.Command, timeout_s: float) -> Any:
        """Return the response to the first copy that took effect. Raises RequestError with its outcome."""
        if not self._id:
            opened = await self._write(
                member, store_pb2.Command(open_session=store_pb2.OpenSessionRequest()), timeout_s
            )
            self._id = opened.session
        self._sequence += 1
        numbered = store_pb2.Command()
        numbered.CopyFrom(command)
        numbered.session, numbered.sequence, numbered.settled_below = self._id, self._sequence, self._sequence
        is_in_doubt = False
        for _ in range(ATTEMPTS):
            try:
                return await self._write(member, numbered, timeout_s)
            except RequestError as error:
                is_in_doubt |= error.outcome is not Outcome.NOT_APPLIED
                member = self._members[self._rng.choice(sorted(self._members))]
                last = error
        raise Unavailable(str(last), outcome=Outcome.UNKNOWN if is_in_doubt else Outcome.NOT_APPLIED)
