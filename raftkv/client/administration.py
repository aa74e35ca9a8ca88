"""The methods of a client that manage a cluster: members, status, hashes, compaction and snapshots."""

from __future__ import annotations

from raftkv.client import calls
from raftkv.client.maintenance import AsyncMaintenance, Target
from raftkv.client.sending import Sender
from raftkv.client.values import CompactResult, HashResult, Member, Status
from raftkv.durations import Duration


class AsyncAdministration:
    """The methods of `AsyncClient` that manage a cluster. An `endpoint` must be one of the client's endpoints."""

    _sender: Sender

    async def compact(self, revision: int, *, physical: bool = False, timeout: Duration | None = None) -> CompactResult:
        """Delete the history before a revision. With `physical=True`, wait until it is gone from the member's disk."""
        return await self._sender.send(calls.compact(revision, physical=physical), timeout)

    async def status(self, endpoint: str | None = None, *, timeout: Duration | None = None) -> Status:
        """Return the status of the member at `endpoint`; by default, of the one that the client is using."""
        return await self._sender.send_to(calls.status(), endpoint, timeout)

    async def members(self, *, linearizable: bool = True, timeout: Duration | None = None) -> tuple[Member, ...]:
        """Return the members. With `linearizable=False`, a member answers from its own, possibly outdated state."""
        return await self._sender.send(calls.members(linearizable=linearizable), timeout)

    async def hash_kv(
        self, revision: int = 0, *, endpoint: str | None = None, timeout: Duration | None = None
    ) -> HashResult:
        """Return a hash of a member's keys and revisions up to `revision` (0: all). Equal data has equal hashes."""
        return await self._sender.send_to(calls.hash_kv(revision), endpoint, timeout)

    async def add_member(self, *peer_urls: str, learner: bool = False, timeout: Duration | None = None) -> Member:
        """Add a member. After `add_member` has returned, start the new member with the same peer URLs, an empty data
        directory and `--initial-cluster-state existing`. The second voter of a cluster is a learner until it has caught
        up.

        Raises:
            FailedPrecondition: another member uses one of the URLs, or too few members of the cluster have started.
            Unavailable: too few voters answer ("unhealthy cluster"), or no leader was found in time.
        """
        return await self._sender.send(calls.add_member(peer_urls, learner=learner), timeout)

    async def remove_member(self, member: int, *, timeout: Duration | None = None) -> tuple[Member, ...]:
        """Remove a member from the cluster. The removed member then stops by itself. Returns the remaining members.

        Raises:
            NotFound: there is no such member.
            FailedPrecondition, Unavailable: the remaining members would have no quorum.
        """
        return await self._sender.send(calls.remove_member(member), timeout)

    async def update_member(self, member: int, *peer_urls: str, timeout: Duration | None = None) -> tuple[Member, ...]:
        """Change the peer URLs of a member.

        Raises:
            NotFound: there is no such member.
            FailedPrecondition: another member uses one of the URLs.
        """
        return await self._sender.send(calls.update_member(member, peer_urls), timeout)

    async def promote_member(self, member: int, *, timeout: Duration | None = None) -> tuple[Member, ...]:
        """Make a learner a voting member.

        Raises:
            FailedPrecondition: the member is not a learner, or its log is still too far behind the log of the leader.
        """
        return await self._sender.send(calls.promote_member(member), timeout)

    async def move_leader(self, member: int, *, endpoint: str, timeout: Duration | None = None) -> None:
        """Transfer the leadership to a member, and wait until this member is the leader. `endpoint` must be an endpoint
        of the current leader.

        Raises:
            FailedPrecondition: `endpoint` does not belong to the leader, or `member` is not a voting member.
        """
        await self._sender.send_to(calls.move_leader(member), endpoint, timeout)

    @property
    def maintenance(self) -> AsyncMaintenance:
        """Alarms and defragmentation."""
        return AsyncMaintenance(self)

    async def snapshot(
        self, target: Target, *, endpoint: str | None = None, allow_stale: bool = False, timeout: Duration | None = None
    ) -> int:
        """Save a snapshot of the cluster's data for `raftkv snapshot restore`. Returns the size of the snapshot in
        bytes.

        Args:
            target: an open binary file, or a path. If a path is given, a file appears there only after the snapshot is
                complete.
            endpoint: endpoint of the member that sends the snapshot; by default, the first one with a quorum.
            allow_stale: if no member has a quorum, accept a snapshot that might lack acknowledged writes.
            timeout: maximum seconds between two responses of the member. There is no time limit for the whole snapshot.

        Raises:
            Unavailable: no member with a quorum can be reached.
            ResourceExhausted: the member has no space for a copy of its state, or is already sending too many
                snapshots.
            DataLoss: the received data is incomplete or altered.
            OSError: the file cannot be written.
        """
        return await AsyncMaintenance(self).snapshot(
            target, endpoint=endpoint, allow_stale=allow_stale, timeout=timeout
        )
