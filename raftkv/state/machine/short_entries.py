"""Recognizes log entries that take little time to apply, whatever the store contains.

Such an entry names each key and lease that it touches. A range, a revoked lease or an advance of the clock can touch any
number of keys. Commands that this module does not list count as long.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import Entry, EntryKind

WEIGHT_MAX: Final = 32
"""Entries are short if their operations have at most this weight in total. A put has the weight 1."""
VALUE_WEIGHT: Final = 8
"""Weight of an operation that reads a stored value, which might be large."""
_LONG: Final = WEIGHT_MAX + 1


def short_weight(entries: Sequence[Entry], *, has_users: bool) -> int | None:
    """Return the total weight of the entries, or None if they might take long.

    With `has_users`, the use of a lease is long, because it needs the permission for each key of the lease.
    """
    weight = 0
    for entry in entries:
        if entry.kind is not EntryKind.COMMANDS:
            return None
        try:
            commands = store_pb2.CommandBatch.FromString(entry.data).commands
        except DecodeError:
            return None  # Applying the entry reports the damage.
        if weight + len(commands) > WEIGHT_MAX:
            return None
        for command in commands:
            weight += _weight(command, command.WhichOneof("operation"), has_users)
    return weight if weight <= WEIGHT_MAX else None


def _weight(operation: Any, kind: str | None, has_users: bool) -> int:
    """Return the weight of a `Command`, or of a `RequestOp` of a txn."""
    match kind:
        case "put" | "request_put":
            put = getattr(operation, kind)
            if put.ignore_value or (has_users and put.lease):
                return _LONG
            return VALUE_WEIGHT if put.prev_kv or put.ignore_lease else 1
        case "txn":
            return _txn_weight(operation.txn, has_users)
        case "delete_range" | "request_delete_range":
            deletion = getattr(operation, kind)
            return _LONG if deletion.range_end else VALUE_WEIGHT if deletion.prev_kv else 1
        case "request_range":
            return _LONG if operation.request_range.range_end else VALUE_WEIGHT
        case "increment":
            has_lease = operation.increment.lease or operation.increment.lease_if_new
            return _LONG if has_users and has_lease else VALUE_WEIGHT
        case "lease_grant":
            return 1
        case "lease_renew":
            return _LONG if has_users else 1
    return _LONG


def _txn_weight(txn: rpc_pb2.TxnRequest, has_users: bool) -> int:
    weight = 0
    for compare in txn.compare:
        weight += _LONG if compare.range_end else VALUE_WEIGHT if compare.target == rpc_pb2.Compare.VALUE else 1
    for operation in (*txn.success, *txn.failure):
        weight += _weight(operation, operation.WhichOneof("request"), has_users)
    return weight or 1
