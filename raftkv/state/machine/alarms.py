"""Alarms: problems of one member that affect the whole cluster. They are raised and cleared through the log.

    NOSPACE   the database exceeds the cluster's limit: the cluster rejects writes that add data
    CORRUPT   a member's data differs from that of the others: it rejects all writes, and so do the others unless
              they form a quorum

All alarms share one record. `raftkv.server` detects the problems, raises the alarms, and rejects requests.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from raftkv.errors import TOO_MANY_ALARMS, CorruptionError, ResourceExhausted
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import NodeId
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import UNKNOWN_MEMBER_ALARMS_MAX

_KEY = b"alarms"


@dataclass(frozen=True, order=True, slots=True)
class Alarm:
    """An active alarm. `by_itself` means that the member raised the alarm itself, and will clear it when the cause is
    gone.
    """

    kind: int
    """An `AlarmType`, such as NOSPACE. Older data might contain NONE, which has no effect."""
    member: NodeId
    by_itself: bool = False

    def message(self) -> rpc_pb2.AlarmMember:
        return rpc_pb2.AlarmMember(memberID=self.member, alarm=self.kind)  # type: ignore[arg-type]  # Any number goes.


Alarms = tuple[Alarm, ...]
"""Sorted alarms. A member has at most one alarm of each kind."""


def load(store: Store) -> Alarms:
    """Return the stored alarms. Raises CorruptionError if their record is damaged."""
    found = meta.get(store, _KEY)
    if found is None:
        return ()
    try:
        table = store_pb2.AlarmTable.FromString(found)
    except DecodeError as error:
        raise CorruptionError(f"{store.environment.path}: not a record of alarms: {error}") from error
    return tuple(Alarm(one.alarm.alarm, one.alarm.memberID, one.by_itself) for one in table.alarms)


def write(store: Store, alarms: Alarms) -> None:
    rows = [store_pb2.AlarmTable.Alarm(alarm=one.message(), by_itself=one.by_itself) for one in alarms]
    meta.put(store, _KEY, store_pb2.AlarmTable(alarms=rows).SerializeToString(deterministic=True))


def changed(
    alarms: Alarms, change: store_pb2.AlarmChange, *, members: Collection[NodeId]
) -> tuple[Alarms, rpc_pb2.AlarmResponse | ResourceExhausted]:
    """Return the alarms after a command that raises or clears an alarm, and the response to the command.

    The response contains the raised or cleared alarm, even if a raised alarm was already active. A client can clear any
    alarm, but a member does not clear an alarm that a client has raised. The number of alarms is limited only for IDs
    that belong to no member.
    """
    request = change.request
    at = next((one for one in alarms if (one.kind, one.member) == (request.alarm, request.memberID)), None)
    if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
        if at is None:
            if (
                request.memberID not in members
                and _non_member_alarm_count(alarms, members) >= UNKNOWN_MEMBER_ALARMS_MAX
            ):
                return alarms, ResourceExhausted(TOO_MANY_ALARMS)
            at = Alarm(request.alarm, request.memberID, change.by_itself)
            alarms = tuple(sorted((*alarms, at)))
        return alarms, rpc_pb2.AlarmResponse(alarms=(at.message(),))
    if request.action == rpc_pb2.AlarmRequest.DEACTIVATE and at is not None and at.by_itself >= change.by_itself:
        return tuple(one for one in alarms if one != at), rpc_pb2.AlarmResponse(alarms=(at.message(),))
    return alarms, rpc_pb2.AlarmResponse()


def _non_member_alarm_count(alarms: Alarms, members: Collection[NodeId]) -> int:
    return sum(one.member not in members for one in alarms)


def listed(alarms: Alarms, kind: int) -> list[rpc_pb2.AlarmMember]:
    """Return the alarms of a kind; NONE means all, as in etcd."""
    return [one.message() for one in alarms if kind in (rpc_pb2.NONE, one.kind)]
