"""The permissions that each gRPC method needs. The server does not start if the table lacks a method.

They are checked when a call arrives, and again after it has waited (`Timing`). Methods for keys need only a login
here, because the state machine checks the permissions for keys (`raftkv.state.auth.authorization`,
`raftkv.state.machine.read_authorizer`).

Source: etcd 3.7's handlers, and its security advisories.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from types import MappingProxyType
from typing import Final


class Access(Enum):
    """The login or role that a gRPC method requires of its caller."""

    ANYBODY = "no login"
    SIGNED_IN = "any user"
    BY_KEYS = "any user, with permissions for the keys in the request"
    BY_WATCH = "the same, checked for each watch: a refused watch does not end the stream"
    BY_NAME = "any user for requests about the user's own name and roles, otherwise the role `root`"
    MONITOR = "the role `raftkv-monitor` or `root`"
    BACKUP = "the role `raftkv-backup` or `root`"
    ROOT = "the role `root`"
    MEMBERS = "members of the cluster, on their own port"


PREDEFINED_ROLES: Final[Mapping[Access, str]] = MappingProxyType(
    {Access.MONITOR: "raftkv-monitor", Access.BACKUP: "raftkv-backup"}
)
"""Roles that, besides `root`, give access to certain methods. An administrator must create them like any other role."""

_KEYS, _ROOT, _MEMBERS = Access.BY_KEYS, Access.ROOT, Access.MEMBERS

_ROWS: Final[Mapping[str, Mapping[str, Access]]] = {
    "etcdserverpb.KV": {
        "Range": _KEYS,
        "RangeStream": _KEYS,
        "Put": _KEYS,
        "DeleteRange": _KEYS,
        "Txn": _KEYS,
        "Compact": _ROOT,
    },
    "etcdserverpb.Watch": {"Watch": Access.BY_WATCH},
    "etcdserverpb.Lease": {
        "LeaseGrant": Access.SIGNED_IN,
        "LeaseRevoke": _KEYS,
        "LeaseKeepAlive": _KEYS,
        "LeaseTimeToLive": _KEYS,
        "LeaseLeases": _KEYS,
    },
    "etcdserverpb.Cluster": {
        "MemberAdd": _ROOT,
        "MemberRemove": _ROOT,
        "MemberUpdate": _ROOT,
        "MemberPromote": _ROOT,
        "MemberList": Access.SIGNED_IN,
    },
    "etcdserverpb.Maintenance": {
        "Alarm": Access.SIGNED_IN,  # Listing alarms needs a login, and changing them needs root.
        "Status": Access.SIGNED_IN,
        "Defragment": _ROOT,
        "Hash": _ROOT,
        "HashKV": _ROOT,
        "Snapshot": Access.BACKUP,
        "MoveLeader": _ROOT,
        "Downgrade": _ROOT,
    },
    "etcdserverpb.Auth": {
        "AuthEnable": _ROOT,
        "AuthDisable": _ROOT,
        "AuthStatus": Access.ANYBODY,
        "Authenticate": Access.ANYBODY,
        "UserAdd": _ROOT,
        "UserGet": Access.BY_NAME,
        "UserList": _ROOT,
        "UserDelete": _ROOT,
        "UserChangePassword": _ROOT,
        "UserGrantRole": _ROOT,
        "UserRevokeRole": _ROOT,
        "RoleAdd": _ROOT,
        "RoleGet": Access.BY_NAME,
        "RoleList": _ROOT,
        "RoleDelete": _ROOT,
        "RoleGrantPermission": _ROOT,
        "RoleRevokePermission": _ROOT,
    },
    "v3lockpb.Lock": {"Lock": _KEYS, "Unlock": _KEYS},
    "v3electionpb.Election": {
        "Campaign": _KEYS,
        "Proclaim": _KEYS,
        "Leader": _KEYS,
        "Observe": _KEYS,
        "Resign": _KEYS,
    },
    "raftkv.store.Store": {
        "Batches": _KEYS,
        "OpenSession": Access.SIGNED_IN,
        "WaitForJobs": _KEYS,
        "WaitForTurn": _KEYS,
        "Identify": Access.ANYBODY,
        "SkipRevisions": _ROOT,
    },
    "raftkv.flight.Flight": {"Record": Access.MONITOR},
    "raftkv.report.Report": {"Node": Access.MONITOR},
    "raftkv.settings.Settings": {"Get": Access.SIGNED_IN, "Change": _ROOT, "SetTieBreaker": _ROOT},
    "raftkv.backup.Backup": {"Read": Access.BACKUP, "Report": Access.BACKUP},
    "raftkv.drill.Drill": {"Break": _ROOT, "Heal": _ROOT},
    "raftkv.peer.Peer": {
        "Stream": _MEMBERS,
        "InstallSnapshot": _MEMBERS,
        "Meet": _MEMBERS,
        "ChangeMembers": _MEMBERS,
        "HashKV": _MEMBERS,
        "CheckData": _MEMBERS,
        "ReadRevision": _MEMBERS,
        "TryTieBreaker": _MEMBERS,
    },
    "grpc.health.v1.Health": {"Check": Access.ANYBODY, "List": Access.ANYBODY, "Watch": Access.ANYBODY},
}

ACCESS: Final[Mapping[str, Access]] = MappingProxyType(
    {f"/{service}/{name}": access for service, rows in _ROWS.items() for name, access in rows.items()}
)
"""The required access for each method, by the method's path."""


class Timing(Enum):
    """The time at which a call is authorized again (`call_authorization.py`). A method that is not listed gets the
    first one, which is always safe.
    """

    AFTER_QUORUM = "after a quorum has confirmed the users, and before each response"
    AT_RESPONSE = "before each response, also without a quorum; only for methods that change no data"
    AT_EXECUTION = "by the state machine, or by the service at the moment of the change"


_AT_RESPONSE: Final = {
    "etcdserverpb.Cluster": "MemberList",
    "etcdserverpb.Maintenance": "Status Defragment Hash HashKV Snapshot Downgrade",
    "etcdserverpb.Auth": "AuthStatus Authenticate UserGet UserList RoleGet RoleList",
    "raftkv.store.Store": "Identify",
    "raftkv.flight.Flight": "Record",
    "raftkv.report.Report": "Node",
    "raftkv.settings.Settings": "Get",
    "raftkv.backup.Backup": "Read",
    "raftkv.drill.Drill": "Heal",  # The fault might have cut this member off.
    "grpc.health.v1.Health": "Check List Watch",
}
_AT_EXECUTION: Final = {
    "etcdserverpb.KV": "Range RangeStream Put DeleteRange Txn Compact",
    "etcdserverpb.Watch": "Watch",
    "etcdserverpb.Lease": "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
    "etcdserverpb.Cluster": "MemberAdd MemberRemove MemberUpdate MemberPromote",
    "etcdserverpb.Maintenance": "Alarm MoveLeader",
    "etcdserverpb.Auth": (
        "AuthEnable AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole "
        "RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission"
    ),
    "v3lockpb.Lock": "Lock Unlock",
    "v3electionpb.Election": "Campaign Proclaim Leader Observe Resign",
    "raftkv.store.Store": "Batches OpenSession WaitForJobs WaitForTurn SkipRevisions",
    "raftkv.settings.Settings": "Change",
    "raftkv.drill.Drill": "Break",
}
_TIMINGS: Final = {
    f"/{service}/{name}": timing
    for timing, rows in ((Timing.AT_RESPONSE, _AT_RESPONSE), (Timing.AT_EXECUTION, _AT_EXECUTION))
    for service, names in rows.items()
    for name in names.split()
}
assert set(_TIMINGS) <= set(ACCESS), f"no such methods: {set(_TIMINGS) - set(ACCESS)}"


def timing_of(path: str) -> Timing:
    return _TIMINGS.get(path, Timing.AFTER_QUORUM)


def needs_authorization(path: str) -> bool:
    """Return False for the methods for keys. Each of their reads and writes takes the caller to the state machine."""
    return timing_of(path) is not Timing.AT_EXECUTION or ACCESS[path] not in (Access.BY_KEYS, Access.BY_WATCH)
