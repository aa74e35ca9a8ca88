"""etcd's Maintenance service: status and maintenance of one node, and alarms.

Some headers also identify the cluster's last restore (its *timeline*, `raftkv.net.timelines`).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any

from raftkv.errors import (
    CORRUPT,
    NO_LEADER,
    CorruptionError,
    DataLoss,
    DiskFullError,
    InvalidArgument,
    Unavailable,
)
from raftkv.node import Node
from raftkv.node.health.watchdogs import free_bytes
from raftkv.node.membership.transfer import hand_over, move_leader, move_to_successor
from raftkv.node.user_changes import may_change_users
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server.calls.call_groups import GroupHandler, same_answer
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve, ServeMany
from raftkv.server.calls.responses import header, submit_command, timeline_header
from raftkv.server.services.snapshots import SnapshotStreams, no_room
from raftkv.server.space.plan import History
from raftkv.state.machine import StateMachine
from raftkv.state.machine.alarms import listed
from raftkv.system.shield import shielded
from raftkv.version import ETCD_API_VERSION, ETCD_CLUSTER_VERSION, ETCD_STORAGE_VERSION, __version__

UNKNOWN_ALARM = "etcdserver: unknown alarm or action"
MALFORMED_DOWNGRADE = "etcdserver: wrong downgrade target version format"
INVALID_DOWNGRADE = "etcdserver: invalid downgrade target version"
DEFRAGMENT_S = 600.0
HAND_OVER_S = 1.5
"""Maximum time for transferring leadership before a defragmentation."""


class MaintenanceService:
    """Implements methods for this node only, except for Alarm and MoveLeader, which affect the whole cluster."""

    def __init__(
        self,
        node: Node,
        snapshot_dir: Path,
        *,
        quota_bytes: Callable[[], int] = lambda: 0,
        history: Callable[[], History] = lambda: History.LIMITED,
        retained_revisions: Callable[[], float] = lambda: inf,
    ) -> None:
        self._node = node
        self._quota_bytes = quota_bytes
        self._history = history
        self._retained_revisions = retained_revisions
        self._snapshots = SnapshotStreams(node, snapshot_dir)
        self._directory = snapshot_dir
        self._defragmenting: asyncio.Task[None] | None = None

    def methods(self) -> dict[str, Serve]:
        return {
            paths.ALARM: self.alarm,
            paths.STATUS: self.status,
            paths.DEFRAGMENT: self.defragment,
            paths.HASH: self.hash,
            paths.HASH_KV: self.hash_kv,
            paths.MOVE_LEADER: self.move_leader,
            paths.DOWNGRADE: self.downgrade,
        }

    def many(self) -> dict[str, ServeMany]:
        return {paths.SNAPSHOT: self.snapshot}

    def grouped(self) -> dict[str, GroupHandler[Any]]:
        return {paths.STATUS: same_answer(self.status, rpc_pb2.StatusRequest())}

    async def status(self, _request: rpc_pb2.StatusRequest, context: Context) -> rpc_pb2.StatusResponse:
        node, raft = self._node, self._node.raft
        revision, on_disk, in_use, alarms, version = await node.read_local(
            lambda machine: (
                machine.revision,
                machine.bytes_on_disk,
                machine.bytes_in_use,
                machine.records.alarms,
                machine.records.cluster_version,
            ),
            timeout_s=context.timeout_s,
        )
        retained = self._retained_revisions()
        return rpc_pb2.StatusResponse(
            header=timeline_header(node, revision),
            version=ETCD_API_VERSION,
            dbSize=on_disk,
            dbSizeInUse=in_use,
            leader=raft.leader,
            raftIndex=raft.commit_index,
            raftTerm=raft.term,
            raftAppliedIndex=raft.applied_index,
            errors=[*(() if raft.leader else (NO_LEADER,)), *(_as_go_prints_it(one.message()) for one in alarms)],
            isLearner=raft.node_id in raft.membership.learners,
            # etcd 3.6 has added the fields `storageVersion`, `dbSizeQuota` and `downgradeInfo`, which its etcdctl
            # shows.
            storageVersion=ETCD_STORAGE_VERSION,
            dbSizeQuota=self._quota_bytes(),
            downgradeInfo=rpc_pb2.DowngradeInfo(),
            raftkvVersion=__version__,
            clusterVersion=version,
            raftkvHistory=self._history().name.lower(),
            raftkvRetainedRevisions=int(retained) if retained < inf else 0,
        )

    async def alarm(self, request: rpc_pb2.AlarmRequest, context: Context) -> rpc_pb2.AlarmResponse:
        """List, raise or end alarms. The response has a header, as in etcd 3.5, because etcdctl 3.5 uses it."""
        if (
            request.alarm not in rpc_pb2.AlarmType.values()
            or request.action not in rpc_pb2.AlarmRequest.AlarmAction.values()
        ):
            raise InvalidArgument(UNKNOWN_ALARM)
        if request.action == rpc_pb2.AlarmRequest.GET:
            alarms, revision = await self._node.read(
                lambda machine: (machine.records.alarms, machine.revision), timeout_s=context.timeout_s
            )
            context.recheck()
            return rpc_pb2.AlarmResponse(header=header(self._node, revision), alarms=listed(alarms, request.alarm))
        # An alarm has no revision, so the response has the revision of the store. The revision is read before the alarm
        # changes, so that no error can occur after the change.
        revision = await self._node.read_local(lambda machine: machine.revision, timeout_s=context.timeout_s)
        if request.action == rpc_pb2.AlarmRequest.ACTIVATE and request.alarm == rpc_pb2.NONE:
            context.recheck()
            return rpc_pb2.AlarmResponse(header=header(self._node, revision))  # As in etcd 3.7, NONE has no effect.
        command = store_pb2.Command(alarm=store_pb2.AlarmChange(request=request))
        response: rpc_pb2.AlarmResponse = await submit_command(self._node, command, context)
        response.header.revision = revision
        return response

    async def defragment(self, _request: rpc_pb2.DefragmentRequest, context: Context) -> rpc_pb2.DefragmentResponse:
        """Return the free pages of this node's database to the file system. The response has no header, as in etcd.

        Meanwhile, the node cannot apply entries or answer reads, so a leader first tries to transfer its leadership.
        Only one defragmentation runs at a time, and it continues if its caller disconnects. Callers that arrive while
        it runs share its result.
        """
        if self._defragmenting is None and context.authorization is not None:
            with suppress(Unavailable):  # It changes no data, and a member might need the space to rejoin its quorum.
                await context.authorization.confirm(timeout_s=context.timeout_s / 2)
        task = self._defragmenting
        if task is None:
            task = self._defragmenting = asyncio.create_task(self._defragment(), name="raftkv-defragment")
            task.add_done_callback(self._defragmented)
        # A caller that disconnects must not cancel the defragmentation, because other callers might wait for it.
        await shielded(task)
        return rpc_pb2.DefragmentResponse()

    async def _defragment(self) -> None:
        await self._node.compacted(timeout_s=DEFRAGMENT_S)  # The copy would keep what is not removed yet.
        await hand_over(self._node, timeout_s=HAND_OVER_S)
        self._node.load.set_defragmenting(True)
        await self._node.read_local(lambda machine: _defragment(machine, self._directory), timeout_s=DEFRAGMENT_S)

    def _defragmented(self, task: asyncio.Task[None]) -> None:
        """If the defragmentation has failed and no caller waits for it any more, ignore the error."""
        self._defragmenting = None
        self._node.load.set_defragmenting(False)
        if not task.cancelled():
            task.exception()

    async def hash(self, _request: rpc_pb2.HashRequest, context: Context) -> rpc_pb2.HashResponse:
        """Return a hash of the stored data. As in etcd, only hashes from the same node can be compared."""
        digest, _, revision = await self._hash(0, context)
        return rpc_pb2.HashResponse(header=header(self._node, revision), hash=digest)

    async def hash_kv(self, request: rpc_pb2.HashKVRequest, context: Context) -> rpc_pb2.HashKVResponse:
        """Return a hash of all data that is visible at a revision (0: the current one), which is equal on all nodes.

        As in etcd, the header has the current revision. `hash_revision` has the hashed one, as in etcd 3.5.
        """
        digest, compact_revision, revision = await self._hash(request.revision, context)
        now = await self._node.read_local(lambda machine: machine.revision, timeout_s=context.timeout_s)
        return rpc_pb2.HashKVResponse(
            header=timeline_header(self._node, now),
            hash=digest,
            compact_revision=compact_revision,
            hash_revision=revision,
        )

    async def _hash(self, revision: int, context: Context) -> tuple[int, int, int]:
        try:
            return await self._node.hash_kv(revision, timeout_s=context.timeout_s)
        except CorruptionError:  # A stored value is damaged: this node's data differs from that of the other members.
            raise DataLoss(CORRUPT) from None

    def snapshot(
        self, request: rpc_pb2.SnapshotRequest, _context: Context
    ) -> AsyncGenerator[rpc_pb2.SnapshotResponse, None]:
        return self._snapshots.snapshot(request)

    async def move_leader(self, request: rpc_pb2.MoveLeaderRequest, context: Context) -> rpc_pb2.MoveLeaderResponse:
        """Respond when the requested member has become the leader. The response has no header, as in etcd.

        The leader's log has every change of users. Unless one is unapplied, the caller is authorized without a read, so
        that an operator can replace a leader that has many entries to apply.
        """
        raft = self._node.raft
        if raft.leader == raft.node_id and may_change_users(raft, after=raft.applied_index):
            await self._node.read(lambda _: None, timeout_s=context.timeout_s)
        context.recheck()
        if request.anySuccessor:
            successor = await move_to_successor(self._node, timeout_s=context.timeout_s)
            return rpc_pb2.MoveLeaderResponse(successor=successor)
        if not request.temporary:
            # Record the operator's choice, so that leadership is not moved back automatically.
            self._node.peers.choose(request.targetID)
        await move_leader(self._node, request.targetID, timeout_s=context.timeout_s)
        return rpc_pb2.MoveLeaderResponse()

    async def downgrade(self, request: rpc_pb2.DowngradeRequest, context: Context) -> rpc_pb2.DowngradeResponse:
        """Refuse every downgrade, because no older version of etcd can read raftkv's data.

        As in etcd 3.6 and later, a request to cancel a downgrade succeeds, although there is none.
        """
        if request.action != rpc_pb2.DowngradeRequest.CANCEL:
            is_version = re.fullmatch(r"\d+\.\d+(\.\d+)?", request.version, re.ASCII)
            raise InvalidArgument(INVALID_DOWNGRADE if is_version else MALFORMED_DOWNGRADE)
        revision = await self._node.read(lambda machine: machine.revision, timeout_s=context.timeout_s)
        return rpc_pb2.DowngradeResponse(header=header(self._node, revision), version=ETCD_CLUSTER_VERSION)


def _defragment(machine: StateMachine, directory: Path) -> None:
    """Defragment on the state machine's thread. Without space for the copy, the request fails, but the node goes on."""
    # A copy that fills the disk would prevent the node from writing its log, and the node would stop.
    if free_bytes(directory) < min(machine.bytes_in_use, machine.bytes_on_disk):
        raise no_room(machine.bytes_in_use, directory)
    try:
        machine.defragment()
    except DiskFullError:
        raise no_room(machine.bytes_in_use, directory) from None


def _as_go_prints_it(alarm: rpc_pb2.AlarmMember) -> str:
    """Return an alarm as Go prints it, such as `memberID:5 alarm:NOSPACE `, without fields that are zero."""
    member = f"memberID:{alarm.memberID} " if alarm.memberID else ""
    return member + (f"alarm:{rpc_pb2.AlarmType.Name(alarm.alarm)} " if alarm.alarm else "")
