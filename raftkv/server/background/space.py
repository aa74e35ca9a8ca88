"""Raises the alarm NOSPACE when this node's database exceeds its quota, and clears it well below the quota.

A node over its quota refuses new data from its own clients at once (`calls/limits.py`). The alarm makes the other nodes
refuse new data, too, because every node stores every write. In etcd, only an operator ends the alarm. Here it ends when
deletes and a compaction have freed enough space. If an operator disarms it while the database exceeds the quota, it is
raised again.

Each member clears only its own alarm. The leader clears those of removed members, and the NOSPACE alarms of members
that have been gone for long. A member that returns raises its alarm again if necessary.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator

from raftkv.config import REPLACE_AFTER_S
from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.node.health.health import Severity
from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.raft.types import NodeId
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import Alarms

log = logging.getLogger("raftkv.server")

LOOK_S = 0.5
"""Interval between two checks. The size changes only with a commit, about once a second."""
CHANGE_S = 5.0
CLEAR_AT = 0.9
"""Fraction of the quota at which the alarm is cleared. Just below the quota, the next put could raise it again."""

ACTIVATE, DEACTIVATE = rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.AlarmRequest.DEACTIVATE


class SpaceAlarm:
    """Raises and clears the NOSPACE alarm of one node. `in_use` returns the size of the database in bytes, without free
    pages. `alarms` returns the active alarms of the cluster. `watch` measures how long members have been gone.
    """

    def __init__(
        self,
        node: Node,
        *,
        quota_bytes: int,
        in_use: Callable[[], int],
        alarms: Callable[[], Alarms],
        watch: VoterWatch,
    ) -> None:
        self._node = node
        self._quota_bytes = quota_bytes
        self._in_use = in_use
        self._alarms = alarms
        self._watch = watch

    async def run(self) -> None:
        """Check the size of the database regularly until the node stops."""
        while not self._node.stopped.done():
            for request in self.changes():
                command = store_pb2.Command(alarm=store_pb2.AlarmChange(request=request, by_itself=True))
                try:
                    await submit_command(self._node, command, Context(THE_NODE, CHANGE_S))
                except RequestError as error:
                    log.debug("the alarm %s cannot be changed yet: %s", request, error)
            await asyncio.sleep(LOOK_S)

    def changes(self) -> Iterator[rpc_pb2.AlarmRequest]:
        """Yield the requests that must be sent now to raise or clear alarms."""
        node_id, in_use = self._node.raft.node_id, self._in_use()
        own = next((one for one in self._alarms() if (one.kind, one.member) == (rpc_pb2.NOSPACE, node_id)), None)
        if own is None and in_use > self._quota_bytes:
            log.warning("the database exceeds its quota: %d of %d bytes", in_use, self._quota_bytes)
            yield rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=node_id, alarm=rpc_pb2.NOSPACE)
        if own is not None and own.by_itself and in_use < CLEAR_AT * self._quota_bytes:
            log.info("the database is below its quota again: %d of %d bytes", in_use, self._quota_bytes)
            yield rpc_pb2.AlarmRequest(action=DEACTIVATE, memberID=node_id, alarm=rpc_pb2.NOSPACE)
        if self._node.raft.role is RoleName.LEADER:
            yield from self._abandoned()

    def _abandoned(self) -> Iterator[rpc_pb2.AlarmRequest]:
        """Yield the requests that clear the alarms of members that cannot clear them any more.

        The CORRUPT alarm of a missing member stays, because the member would return with the same wrong data.
        """
        members = {member.ID for member in self._node.members}
        for one in self._alarms():
            is_abandoned = one.member not in members or (one.kind == rpc_pb2.NOSPACE and self._is_lost(one.member))
            if one.by_itself and is_abandoned:
                log.info(
                    "clearing the alarm of %s, which was removed or is unreachable", self._node.name_of(one.member)
                )
                yield rpc_pb2.AlarmRequest(action=DEACTIVATE, memberID=one.member, alarm=one.message().alarm)

    def _is_lost(self, member: NodeId) -> bool:
        """Whether a member has been gone for `--replace-after`, or for that flag's default if the default is shorter or
        replacement is off. The cap keeps a missing member's alarm from blocking puts for a long time.
        """
        limit_s = min(self._watch.replace_after_s or REPLACE_AFTER_S, REPLACE_AFTER_S)
        if self._watch.gone_s.get(member, 0.0) < limit_s:
            return False
        # A member whose disk is almost full counts as gone, but it still applies entries and would raise the alarm again.
        follower = self._node.raft.status().followers.get(member)
        return not (follower is not None and follower.recent_active and follower.severity == Severity.FULL)
