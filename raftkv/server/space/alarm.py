"""Raises and clears the alarm NOSPACE when `raftkv.server.space.plan` asks for it.

The leader itself refuses new data at once (`calls/write_checks.py`), and the alarm makes the other nodes refuse it, too. In
etcd, any member raises the alarm, and only an operator ends it. Here it ends when deletes and a compaction have freed
enough space. If an operator disarms it while the database exceeds the limit, it is raised again.

The leader also clears all automatic alarms (`by_itself`) of removed members.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.server.background.compaction import CHANGE_S
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.server.profiles import Profiles
from raftkv.server.space.capacity import Capacity
from raftkv.server.space.plan import CLEAR_AT, Action
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine
from raftkv.system.memory_limit import WARN_AT, index_bytes_max

log = logging.getLogger("raftkv.server")

ACTIVATE, DEACTIVATE = rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.AlarmRequest.DEACTIVATE


class SpaceAlarm:
    """Raises and clears the alarm NOSPACE, and warns if this member is too small."""

    def __init__(
        self,
        node: Node,
        machine: StateMachine,
        capacity: Capacity,
        profiles: Profiles,
    ) -> None:
        self._node = node
        self._machine = machine
        self._capacity = capacity
        self._profiles = profiles
        self._warned: set[str] = set()

    @property
    def leads(self) -> bool:
        """Whether this member leads, and has applied the entries of earlier terms."""
        raft = self._node.raft
        return raft.role is RoleName.LEADER and self._machine.applied_term == raft.term

    @property
    def is_raised(self) -> bool:
        return any(one.kind == rpc_pb2.NOSPACE and one.by_itself for one in self._machine.records.alarms)

    async def change(self, action: Action) -> None:
        for request in self.changes(action):
            command = store_pb2.Command(alarm=store_pb2.AlarmChange(request=request, by_itself=True))
            await submit_command(self._node, command, Context(THE_NODE, CHANGE_S))

    def changes(self, action: Action) -> Iterator[rpc_pb2.AlarmRequest]:
        """Yield the requests that this member must send to raise or clear alarms."""
        alarms = self._machine.records.alarms
        if Action.RAISE_ALARM in action and not any(one.kind == rpc_pb2.NOSPACE for one in alarms):
            log.warning("new data is refused: %s", self._cause())
            yield rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=self._node.raft.node_id, alarm=rpc_pb2.NOSPACE)
        for alarm in alarms:
            has_room = alarm.kind == rpc_pb2.NOSPACE and Action.CLEAR_ALARM in action
            is_removed = all(alarm.member != one.ID for one in self._node.members)
            if alarm.by_itself and (has_room or is_removed) and self.leads:
                why = "the database is below its limit again" if has_room else "this member was removed"
                log.info("clearing the alarm of %s: %s", self._node.name_of(alarm.member), why)
                yield rpc_pb2.AlarmRequest(action=DEACTIVATE, memberID=alarm.member, alarm=alarm.message().alarm)

    def _cause(self) -> str:
        in_use, quota = self._machine.bytes_in_use, self._capacity.quota_bytes
        if in_use > quota:
            return f"the database exceeds its quota: {in_use} of {quota} bytes"
        return f"{self._memory_use(self._capacity.memory_bytes)}, and no quorum of the voters has more"

    def warn(self) -> None:
        """Log a warning when the database approaches this member's memory, or only exceeds this member's quota."""
        # A profile has the limits of one member (`raftkv.server.profiles`).
        own, machine = self._profiles.own(), self._machine
        if self._has_crossed("memory", machine.index_bytes / (WARN_AT * index_bytes_max(own.memory_bytes))):
            log.warning(
                "%s; give this member more memory, or delete keys and compact", self._memory_use(own.memory_bytes)
            )
        quota = self._capacity.quota_bytes
        if own.quota_bytes < quota and self._has_crossed("quota", machine.bytes_in_use / own.quota_bytes):
            log.warning("--quota-backend-bytes %d is ignored: a quorum of the voters allows %d", own.quota_bytes, quota)

    def _has_crossed(self, limit: str, share: float) -> bool:
        """Return whether a limit is exceeded for the first time since the use was well below it."""
        if share < CLEAR_AT:
            self._warned.discard(limit)
        if share <= 1 or limit in self._warned:
            return False
        self._warned.add(limit)
        return True

    def _memory_use(self, memory_bytes: int) -> str:
        sizes = f"{self._machine.index_bytes >> 20:,} of the {index_bytes_max(memory_bytes) >> 20:,} MiB"
        return f"the index uses {sizes} that a memory limit of {memory_bytes >> 20:,} MiB allows"
