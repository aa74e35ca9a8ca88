"""Alarms: problems of one member that affect the whole cluster. Raising or clearing an alarm appends an entry to the
log.

    NOSPACE   a member's database exceeds its quota: the cluster rejects writes that add data
    CORRUPT   a member's data differs from that of the others: the cluster rejects all writes

All alarms are stored together in one record. The function `changed` returns the new alarms after a command, and does
not write them to the store. The package `raftkv.server` detects the problems that cause alarms, raises the alarms, and
rejects requests.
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

UNKNOWN_MEMBER_ALARMS_MAX = 100
"""Maximum number of alarms for IDs that belong to no member. As in etcd, clients can raise an alarm for any member ID,
so without this limit they could store any number of alarms.
"""
_KEY = b"alarms"


@dataclass(frozen=True, order=True, slots=True)
class Alarm:
    """An active alarm. `by_itself` means that the member has raised the alarm itself, and clears it when the cause is
    gone.
    """

    kind: int
    """Value of the API's enum `AlarmType`, such as NOSPACE. Logs and states of earlier releases might contain alarms of
    the kind NONE, which have no effect.
    """
    member: NodeId
    by_itself: bool = False

    def message(self) -> rpc_pb2.AlarmMember:
        return rpc_pb2.AlarmMember(memberID=self.member, alarm=self.kind)  # type: ignore[arg-type]  # Any number goes.


Alarms = tuple[Alarm, ...]
"""Sorted alarms. A member has at most one alarm of each kind."""


def load(store: Store) -> Alarms:
    """Return the stored alarms. Raises CorruptionError if the record that contains the alarms is damaged."""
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
    """Apply a command that raises, clears or lists alarms. Return the active alarms after the command, and the
    response. The response contains the alarm that the command raises or clears, even if it raises an alarm that is
    already active.

    A member does not clear an alarm that a client has raised. A client can clear every alarm, no matter who has raised
    it. The number of alarms for unknown member IDs is limited, but the number of alarms for members of the cluster is
    not.
    """
    request = change.request
    at = next((one for one in alarms if (one.kind, one.member) == (request.alarm, request.memberID)), None)
    if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
        if at is None:
            if request.memberID not in members and _strangers(alarms, members) >= UNKNOWN_MEMBER_ALARMS_MAX:
                return alarms, ResourceExhausted(TOO_MANY_ALARMS)
            at = Alarm(request.alarm, request.memberID, change.by_itself)
            alarms = tuple(sorted((*alarms, at)))
        return alarms, rpc_pb2.AlarmResponse(alarms=(at.message(),))
    if request.action == rpc_pb2.AlarmRequest.DEACTIVATE and at is not None and at.by_itself >= change.by_itself:
        return tuple(one for one in alarms if one != at), rpc_pb2.AlarmResponse(alarms=(at.message(),))
    return alarms, rpc_pb2.AlarmResponse()


def _strangers(alarms: Alarms, members: Collection[NodeId]) -> int:
    return sum(one.member not in members for one in alarms)


def listed(alarms: Alarms, kind: int) -> list[rpc_pb2.AlarmMember]:
    """Return the alarms of a kind; NONE means all, as in etcd."""
    return [one.message() for one in alarms if kind in (rpc_pb2.NONE, one.kind)]
