"""Makes a member refuse callers until it has received the users of its cluster.

An empty list of users means that a cluster needs no login. A new member has one, too, and while it replays the log, it
has the users of every earlier day. Such a member is *blank* until a quorum has confirmed once that it has caught up.

Each peer reports in its profile (`raftkv.server.profiles`) whether it has users, before it sends any entry.

Calls wait, and are then refused, if there are users, or if this member joins and has not been connected to any peer.
They are answered if no peer has users, or if this member is one of the initial members and has not been connected to
any.

Health checks and metrics are always answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from raftkv.errors import NOT_CAUGHT_UP, DeadlineExceeded, Outcome, Unavailable
from raftkv.node import Node
from raftkv.node.user_changes import user_changes
from raftkv.pb import peer_pb2
from raftkv.raft.types import NO_NODE
from raftkv.server.auth.access import Access
from raftkv.state.auth import UserTable

WAIT_S: Final = 3.0
"""Maximum time for which a call waits while this member has a leader. Another member would answer sooner."""
ELECTION_WAIT_S: Final = 6.0
"""The same without a leader. A member that has voters refuses all requests earlier, if it cannot reach a quorum."""
LEADER_POLL_S: Final = 0.5
"""`WAIT_S` begins at most so long after a leader is known."""
RETRY_S: Final = 0.1


class BlankMember:
    """Decides whether a member that has just opened its data is blank, and for how long.

    Args:
        users: returns the users that this member has applied.
        profiles: returns the last profiles of the peers.

    Attributes:
        is_blank: whether the applied users prove nothing. It never becomes True again.
    """

    def __init__(
        self, node: Node, users: Callable[[], UserTable], profiles: Callable[[], Collection[peer_pb2.Profile]]
    ) -> None:
        self._node = node
        self._users = users
        self._profiles = profiles
        raft = node.raft
        # An added member has no name until it has applied the entry that publishes one, so this survives a restart.
        self._is_joining = not any(one.name for one in node.members if raft.node_id == one.ID)
        # After a crash, the log can have an acknowledged change that the state has lost.
        unapplied = () if users().is_on else user_changes(raft, after=raft.applied_index)
        self._is_enabling = any(change.HasField("enable") for change in unapplied)
        self.is_blank = self._is_joining or self._is_enabling or not raft.commit_index
        self._has_found_users = False

    def withholds(self, access: Access) -> bool:
        """Return whether a method must wait for `catch_up`."""
        if not self.is_blank or access is Access.ANYBODY:
            return False
        profiles = self._profiles()
        if self._is_enabling or self._users().is_on or any(one.has_users for one in profiles):
            return True
        return self._is_joining and not profiles

    def check_early_watch(self) -> None:
        """Raise Unavailable unless a watch that began while this member was blank may send a response.

        In a cluster with users, its events could be those from before `auth enable`.
        """
        if self._has_found_users or self.withholds(Access.BY_WATCH):
            raise Unavailable(NOT_CAUGHT_UP, outcome=Outcome.NOT_APPLIED)

    async def catch_up(self, *, timeout_s: float) -> None:
        """Wait until this member is not blank. As for any request, the wait continues during an election.

        Raises:
            Unavailable: the member is still blank.
        """
        now = asyncio.get_running_loop().time
        end = now() + min(timeout_s, ELECTION_WAIT_S)
        while self.is_blank:
            has_leader = self._node.raft.leader != NO_NODE
            wait_s = WAIT_S if has_leader else LEADER_POLL_S
            try:
                await self._node.read(lambda _: None, timeout_s=min(wait_s, timeout_s / 2, end - now()))
            except DeadlineExceeded:
                if self.is_blank and (has_leader or now() + RETRY_S >= end):
                    raise Unavailable(NOT_CAUGHT_UP, outcome=Outcome.NOT_APPLIED) from None
            else:
                self._has_found_users |= self.is_blank and self._users().is_on
                self.is_blank = False

    async def catch_up_in_background(self) -> None:
        """Catch up without a caller, so that this member can serve if it loses its quorum later."""
        while self.is_blank:
            with suppress(Unavailable):
                await self._node.wait_for_leader()
                await self.catch_up(timeout_s=ELECTION_WAIT_S)
                return
            await asyncio.sleep(RETRY_S)
