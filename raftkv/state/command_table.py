"""One row for each kind of command in the log, that is, for each field of `Command.operation`.

No column has a default, because a wrong one would fail silently: a command could be applied twice, ignore the quota, or
be missing in the audit log. CONTRIBUTING.md lists the steps for a new command.

proto/raftkv/pb/store.proto describes the commands that etcd lacks, such as `claim` and `jump`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.job_keys import TAKEN
from raftkv.pb.key_queue_requests import key_of
from raftkv.pb.txns import OPERATION_WEIGHT, Txn


@dataclass(frozen=True, kw_only=True, slots=True)
class ClientCommand:
    """A command that clients can send in a batch. The functions take its request, such as a PutRequest."""

    is_applied_once: bool
    """Whether a client's retry gets the first response (`machine.sessions`), instead of being applied again."""
    changes_data: bool
    """Whether it can change keys or users, and so counts as a write when members compare logs (`raftkv.lineage`)."""
    adds_data: Callable[[Any], bool]
    """Whether a full store refuses it."""
    weight: Callable[[Any], int]
    """The time to apply it, as a multiple of that of a put without options."""
    audited_method: str
    audited_fields: Callable[[Any], dict[str, Any]]
    """The audit log's fields besides `key`, `lease` and the like. `keys` lists the keys that the command can change."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MemberCommand:
    """A command that only members create. The service or task that does so checks and audits the call."""

    changes_data: bool


def _txn_keys(request: rpc_pb2.TxnRequest) -> Iterator[bytes]:
    """Yield the keys that a transaction can change, whether its comparisons succeed or fail."""
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_put":
                yield operation.request_put.key
            case "request_delete_range":
                yield operation.request_delete_range.key
            case "request_txn":
                yield from _txn_keys(operation.request_txn)


def _lock_fields(request: store_pb2.LockRequest) -> dict[str, Any]:
    return {"keys": [key_of(request.prefix, request.lease)], **({"revokes": True} if request.leaves else {})}


COMMANDS: Final[Mapping[str, ClientCommand | MemberCommand]] = {
    "put": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda _: True,
        weight=lambda _: 1,
        audited_method=paths.PUT,
        audited_fields=lambda _: {},
    ),
    "delete_range": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda _: False,
        weight=lambda _: 1,
        audited_method=paths.DELETE_RANGE,
        audited_fields=lambda _: {},
    ),
    "txn": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda txn: bool(Txn(txn).put_keys),
        weight=lambda txn: Txn(txn).weight,
        audited_method=paths.TXN,
        audited_fields=lambda txn: {"keys": list(_txn_keys(txn))},
    ),
    "increment": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda _: True,
        weight=lambda _: 1,
        audited_method=paths.PUT,
        audited_fields=lambda _: {},
    ),
    "lock": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda lock: not lock.leaves,
        weight=lambda _: 8,
        audited_method=paths.TXN,
        audited_fields=_lock_fields,
    ),
    "claim": ClientCommand(
        is_applied_once=True,
        changes_data=True,
        adds_data=lambda _: True,
        weight=lambda claim: OPERATION_WEIGHT * (1 + len(claim.finishes) + 2 * (claim.count + claim.ahead)),
        audited_method=paths.TXN,
        audited_fields=lambda claim: {"keys": [claim.prefix + name for name in (TAKEN, *claim.finishes)]},
    ),
    "compaction": ClientCommand(
        is_applied_once=False,
        changes_data=False,
        adds_data=lambda _: False,
        weight=lambda _: 1,
        audited_method=paths.COMPACT,
        audited_fields=lambda _: {},
    ),
    "range": ClientCommand(
        is_applied_once=False,
        changes_data=False,
        adds_data=lambda _: False,
        weight=lambda _: 1,
        audited_method=paths.RANGE,
        audited_fields=lambda _: {},
    ),
    "lease_revoke": MemberCommand(changes_data=True),
    "auth": MemberCommand(changes_data=True),
    "lease_grant": MemberCommand(changes_data=False),
    "lease_renew": MemberCommand(changes_data=False),
    "clock_advance": MemberCommand(changes_data=False),
    "open_session": MemberCommand(changes_data=False),
    "publish": MemberCommand(changes_data=False),
    "member_update": MemberCommand(changes_data=False),
    "alarm": MemberCommand(changes_data=False),
    "raise_version": MemberCommand(changes_data=False),
    "sign_in": MemberCommand(changes_data=False),
    "sign_out": MemberCommand(changes_data=False),
    "tokens_used": MemberCommand(changes_data=False),
    "settings": MemberCommand(changes_data=False),
    "compact_past": MemberCommand(changes_data=False),
    "jump": MemberCommand(changes_data=False),
}
CLIENT_COMMANDS: Final = {name: row for name, row in COMMANDS.items() if isinstance(row, ClientCommand)}

_OPERATIONS = {field.name for field in store_pb2.Command.DESCRIPTOR.oneofs_by_name["operation"].fields}
assert set(COMMANDS) == _OPERATIONS, f"commands without a row, or rows without a command: {set(COMMANDS) ^ _OPERATIONS}"
