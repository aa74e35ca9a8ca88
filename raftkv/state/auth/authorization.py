"""Checks whether the caller of a command has the permissions for it, and raises PermissionDenied otherwise.

The rules are etcd's, including fixes from versions after 3.4. `prev_kv` needs read permission. A put with a lease needs
write permission for all keys of the lease. A txn needs the permissions for both branches, including nested txns.

raftkv adds the commands `increment`, `lock` and `claim`. With a claim, a worker takes jobs from a queue
(`raftkv.pb.job_keys`). proto/raftkv/pb/store.proto describes all commands.

Source: etcd 3.7 server/etcdserver/txn and apply_auth.go; its security advisories.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Final

from raftkv.errors import PERMISSION_DENIED, PermissionDenied
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.job_keys import JOBS, NOTES, TAKEN
from raftkv.pb.key_queue_requests import end_of, key_of
from raftkv.pb.txns import Txn
from raftkv.state.auth.caller import Caller
from raftkv.state.auth.key_set import KeySet
from raftkv.state.auth.users import Rights, UserTable

LeaseIsIn = Callable[[int, KeySet], bool]
"""Returns whether a set of keys contains all keys of a lease. True for a lease that does not exist."""


def require_root(rights: Rights) -> None:
    if not rights.is_root:
        raise PermissionDenied(PERMISSION_DENIED)


def check_range(rights: Rights, key: bytes, range_end: bytes) -> None:
    """Check that the caller may read a range of keys."""
    if not rights.reads.covers(key, range_end):
        raise PermissionDenied(PERMISSION_DENIED)


def check_put(rights: Rights, request: rpc_pb2.PutRequest, lease_is_in: LeaseIsIn) -> None:
    key = request.key
    if not rights.writes.holds(key) or (request.prev_kv and not rights.reads.holds(key)):
        raise PermissionDenied(PERMISSION_DENIED)
    if request.lease:
        check_lease(rights, request.lease, lease_is_in)


def check_delete_range(rights: Rights, request: rpc_pb2.DeleteRangeRequest) -> None:
    if not rights.writes.covers(request.key, request.range_end):
        raise PermissionDenied(PERMISSION_DENIED)
    if request.prev_kv:
        check_range(rights, request.key, request.range_end)


def check_lease(rights: Rights, lease: int, lease_is_in: LeaseIsIn) -> None:
    """Check that the caller may write all keys of a lease.

    This permission is needed to attach a key to the lease, or to renew or revoke it, because these operations affect
    the lifetime of its keys.
    """
    if not rights.is_root and not lease_is_in(lease, rights.writes):
        raise PermissionDenied(PERMISSION_DENIED)


def check_lease_keys(rights: Rights, leases: Iterable[int], lease_is_in: LeaseIsIn) -> None:
    """Check that the caller may list the keys of these leases."""
    if not rights.is_root and not all(lease_is_in(lease, rights.reads) for lease in leases):
        raise PermissionDenied(PERMISSION_DENIED)


def check_txn(rights: Rights, txn: Txn, lease_is_in: LeaseIsIn) -> None:
    if rights.is_root:
        return
    may_read = rights.reads.covers_all(txn.read_keys, txn.read_ranges)
    if not (may_read and rights.writes.covers_all(txn.put_keys + txn.deleted_keys, txn.deleted_ranges)):
        raise PermissionDenied(PERMISSION_DENIED)
    if txn.leases:
        for lease in set(txn.leases):
            check_lease(rights, lease, lease_is_in)


def check_increment(rights: Rights, request: store_pb2.IncrementRequest, lease_is_in: LeaseIsIn) -> None:
    """An increment needs the permissions of a put that returns the previous value."""
    put = rpc_pb2.PutRequest(key=request.key, lease=request.lease or request.lease_if_new, prev_kv=True)
    check_put(rights, put, lease_is_in)


def check_lock(rights: Rights, request: store_pb2.LockRequest, lease_is_in: LeaseIsIn) -> None:
    """A lock needs the permissions to read the keys below its prefix, and to put its key with its lease."""
    check_range(rights, request.prefix, end_of(request.prefix))
    check_put(rights, rpc_pb2.PutRequest(key=key_of(request.prefix, request.lease), lease=request.lease), lease_is_in)


def check_claim(rights: Rights, request: store_pb2.ClaimRequest, lease_is_in: LeaseIsIn) -> None:
    """A claim needs the permissions to read its queue, and to write every key that it might change."""
    prefix, writes = request.prefix, rights.writes
    check_range(rights, prefix, end_of(prefix))
    areas = [prefix + area for area in (JOBS, TAKEN, *([NOTES] if request.first_notes else []))]
    may_claim = all(writes.covers(area, end_of(area)) for area in areas)
    if not may_claim or not all(writes.holds(prefix + name) for name in request.finishes):
        raise PermissionDenied(PERMISSION_DENIED)
    check_lease(rights, request.lease, lease_is_in)


Authorizer = Callable[[Rights, store_pb2.Command, LeaseIsIn], None]

AUTHORIZERS: Final[Mapping[str, Authorizer | None]] = MappingProxyType(
    {
        "put": lambda rights, command, lease_is_in: check_put(rights, command.put, lease_is_in),
        "delete_range": lambda rights, command, _: check_delete_range(rights, command.delete_range),
        "txn": lambda rights, command, lease_is_in: check_txn(rights, Txn(command.txn), lease_is_in),
        "increment": lambda rights, command, lease_is_in: check_increment(rights, command.increment, lease_is_in),
        "lock": lambda rights, command, lease_is_in: check_lock(rights, command.lock, lease_is_in),
        "claim": lambda rights, command, lease_is_in: check_claim(rights, command.claim, lease_is_in),
        "range": lambda rights, command, _: check_range(rights, command.range.key, command.range.range_end),
        "compaction": lambda rights, _, __: require_root(rights),
        "member_update": lambda rights, _, __: require_root(rights),
        "alarm": lambda rights, _, __: require_root(rights),
        "settings": lambda rights, _, __: require_root(rights),
        "jump": lambda rights, _, __: require_root(rights),
        "auth": lambda rights, _, __: require_root(rights),
        "lease_grant": lambda _, __, ___: None,
        "open_session": lambda _, __, ___: None,
        "lease_revoke": lambda rights, command, lease_is_in: check_lease(rights, command.lease_revoke.ID, lease_is_in),
        "lease_renew": lambda rights, command, lease_is_in: check_lease(rights, command.lease_renew.ID, lease_is_in),
        # Clients cannot send the following commands, because only members create them.
        "publish": None,
        "clock_advance": None,
        "raise_version": None,
        "sign_in": None,
        "sign_out": None,
        "tokens_used": None,
        "compact_past": None,
    }
)
"""The permission check for each kind of command. It is None for the kinds that only members create. While
authentication is on, every kind with a check needs at least a valid login.
"""

_FOR_MEMBERS: Final = frozenset(kind for kind, authorize in AUTHORIZERS.items() if authorize is None)


def is_for_members(command: store_pb2.Command) -> bool:
    """Return whether only a member may be the caller of a command. No permission allows it, not even root's."""
    operation = command.WhichOneof("operation")
    return command.alarm.by_itself if operation == "alarm" else operation in _FOR_MEMBERS


def check_command(table: UserTable, caller: Caller, command: store_pb2.Command, lease_is_in: LeaseIsIn) -> None:
    """Check whether the caller may execute a command from the log.

    Raises:
        InvalidArgument, Unauthenticated: see `UserTable.rights_of`.
        PermissionDenied
    """
    operation = command.WhichOneof("operation")
    authorize = AUTHORIZERS.get(operation) if operation is not None else None
    if authorize is None or is_for_members(command):
        return
    authorize(table.rights_of(caller), command, lease_is_in)


_OPERATIONS = {field.name for field in store_pb2.Command.DESCRIPTOR.oneofs_by_name["operation"].fields}
assert set(AUTHORIZERS) == _OPERATIONS, (
    f"commands without a permission check, or checks without a command: {set(AUTHORIZERS) ^ _OPERATIONS}"
)
