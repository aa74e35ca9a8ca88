"""Validates the commands of clients, and submits them. They have no other way into the log.

    the request of a call ──► check ──────────┐
    a command of a batch ───► check_command ──┼──► ValidatedWrite ──► `write_checks` ──► submit ──► the log
    plain puts ─────────────► check_if_plain ─┘

Every member applies an entry, also after each restart, so one bad entry stops them all. Protobuf has many encodings for
a message, and a field can replace an earlier one. This module therefore validates the parsed request, and logs its usual
encoding. It accepts unparsed bytes only if they are exactly that encoding of a key and a value.

Each command is validated once, here, and by itself, so that an invalid one fails no other. Checks that depend on the
state come later: space and alarms (`write_checks`), and permissions in the state machine.

A *batch* has several commands of raftkv's own client. A *plain* put has a key, a value and at most a lease.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError, Message

from raftkv.errors import InvalidArgument
from raftkv.net.listeners.rpc import PendingCall
from raftkv.net.listeners.served import ServedStream
from raftkv.node import Node
from raftkv.node.requests.cost_scheduler import ReadSets
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.write_queue import Renewal
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.encode_requests import as_batch, command_head
from raftkv.pb.fast_parse import has_only_key_and_value
from raftkv.pb.txns import Txn
from raftkv.server.calls.context import Context
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.state.auth import Caller
from raftkv.state.auth.authorization import is_for_members
from raftkv.state.command_table import CLIENT_COMMANDS
from raftkv.state.machine.plain_puts import plain_puts
from raftkv.state.machine.write_cost import ReadSet, read_set_of
from raftkv.state.mvcc import validate

WRITES: Final = frozenset(CLIENT_COMMANDS) - {"range"}
"""The kinds of commands that clients may encode themselves. Services build the other kinds."""
KIND_NOT_ALLOWED: Final = "raftkv: this call cannot write a command of the kind {kind}"
NO_LIMITS: Final = WriteChecks(request_bytes_max=sys.maxsize, txn_ops_max=sys.maxsize)

_KINDS: Final[Mapping[type, str]] = {
    rpc_pb2.PutRequest: "put",
    rpc_pb2.DeleteRangeRequest: "delete_range",
    Txn: "txn",
    rpc_pb2.CompactionRequest: "compaction",
    rpc_pb2.LeaseGrantRequest: "lease_grant",
    rpc_pb2.LeaseRevokeRequest: "lease_revoke",
}
_USE_RESERVE: Final = frozenset({"lock", "claim"})  # Jobs might take locks.
_CAN_USE_RESERVE: Final = frozenset({"txn", "lease_grant"})

_parse = store_pb2.BatchRequest.FromString
# These take any message. Looking up a method on a message takes half as long as calling it.
_kind_of = store_pb2.Command.WhichOneof
_discard_unknown: Callable[[Any], None] = store_pb2.Command.DiscardUnknownFields
_serialize: Callable[[Any], bytes] = store_pb2.Command.SerializeToString
_new = tuple.__new__  # Twice as fast as the constructor of a named tuple.


class ValidatedWrite(NamedTuple):
    """Serialized commands that may enter the log. Only this module creates them.

    Attributes:
        read_sets: what they might read, by position (`write_cost`). The node lets costly commands take turns.
        weight: the time to apply them, in plain puts.
        kind, request: the command, for `write_checks`. Plain puts and joined commands have neither.
        uses_reserve: whether the command may use the room that a full store keeps for locks, and for claiming the jobs
            of a queue.
    """

    data: bytes
    command_count: int
    read_sets: Mapping[int, ReadSet] | None
    weight: int
    kind: str = ""
    request: Any = None
    uses_reserve: bool = False


def check(request: Message | Txn, checks: WriteChecks) -> ValidatedWrite:
    """Validate the request of a call, and encode it as a command. A txn is passed in its decoded form.

    Raises:
        InvalidArgument: the request is malformed or too large, with etcd's texts and in etcd's order.
    """
    return _check(_KINDS[type(request)], request, checks, None)


def check_command(command: store_pb2.Command, checks: WriteChecks) -> ValidatedWrite:
    """Like `check`, for a command that a client has encoded. It must be one of `WRITES`."""
    kind = _kind_of(command, "operation")
    if kind not in WRITES:
        raise InvalidArgument(KIND_NOT_ALLOWED.format(kind=kind))
    return _check(kind, getattr(command, kind), checks, command)


def check_built(command: store_pb2.Command, caller: Caller) -> ValidatedWrite:
    """Like `check`, for a command of any kind that this member has built. Some kinds need a member as their caller."""
    kind = _kind_of(command, "operation")
    if kind is None or (is_for_members(command) and not caller.is_node):
        raise InvalidArgument(KIND_NOT_ALLOWED.format(kind=kind))
    return _check(kind, getattr(command, kind), NO_LIMITS, command)


def _check(kind: str, request: Any, checks: WriteChecks, command: store_pb2.Command | None) -> ValidatedWrite:
    """`command` contains the request, if that has arrived in one."""
    decoded, weight, has_nested = request, 1, False
    if kind == "txn":
        if command is not None:
            decoded = Txn(request, validate.TXN_OPS_TOTAL * checks.txn_ops_max)
        validate.check_decoded(decoded, checks.txn_ops_max)
        request, weight, has_nested = decoded.request, decoded.weight, decoded.has_nested
    elif kind == "put":  # The most frequent kind saves two calls.
        validate.check_put(request)
    elif kind in WRITES:
        validate.check_request(kind, request)
        weight = CLIENT_COMMANDS[kind].weight(request)

    uses_reserve = kind in _USE_RESERVE
    if kind in _CAN_USE_RESERVE and request.usesReserve:
        uses_reserve = True
        request.usesReserve = False  # Only `write_checks` needs it.

    # A later release could give a meaning to an unknown field.
    if has_nested:
        _discard_nested(decoded)
    if command is None:
        _discard_unknown(request)
        serialized = _serialize(request)
        data = command_head(kind, len(serialized)) + serialized
    else:
        _discard_unknown(command)
        data = as_batch(_serialize(command))
    if has_nested:  # Any other command has only a few levels.
        parse(data)
    if len(data) > checks.request_bytes_max:  # The limit does not count the few bytes around the command.
        checks.check_size(command or parse(data).commands[0])

    read_set = read_set_of(kind, decoded)
    return _new(
        ValidatedWrite, (data, 1, None if read_set is None else {0: read_set}, weight, kind, request, uses_reserve)
    )


def parse(data: bytes) -> store_pb2.BatchRequest:
    """Parse serialized commands at the depth that they have in an entry. Raises InvalidArgument if members could not."""
    try:
        return _parse(data)
    except DecodeError:  # The request itself was parsed, so only the levels around it can be too many.
        raise InvalidArgument(validate.NESTED_TOO_DEEPLY) from None


def check_if_plain(batch: store_pb2.BatchRequest) -> ValidatedWrite | None:
    """Return a batch of plain puts, which are valid; None for any other batch. See `WriteChecks.may_skip` for its size."""
    commands = batch.commands
    if not (commands and commands[0].HasField("put")):
        return None
    batch.DiscardUnknownFields()
    data, count = batch.SerializeToString(), len(commands)
    return (
        None if plain_puts(batch, data) is None else _new(ValidatedWrite, (data, count, None, count, "", None, False))
    )


def check_if_plain_put(raw: bytes) -> ValidatedWrite | None:
    """Like `check_if_plain`, for a serialized PutRequest that has only a short key and a value."""
    if not has_only_key_and_value(raw):
        return None
    return _new(ValidatedWrite, (command_head("put", len(raw)) + raw, 1, None, 1, "", None, False))


def renewals(lease_ids: Iterable[int]) -> ValidatedWrite:
    """Return the commands that renew leases. Any ID is valid."""
    batch = store_pb2.BatchRequest()
    for lease_id in lease_ids:
        batch.commands.add().lease_renew.ID = lease_id
    count = len(batch.commands)
    return ValidatedWrite(batch.SerializeToString(), count, None, count)


def joined(parts: Sequence[ValidatedWrite]) -> ValidatedWrite:
    """Return the commands of several parts, in their order."""
    if len(parts) == 1:
        return parts[0]
    pieces, counts, found, weights, *_ = zip(*parts, strict=True)
    read_sets = {}
    if any(found):
        for first, part_read_sets in zip(accumulate(counts, initial=0), found, strict=False):
            if part_read_sets:
                for position, read_set in part_read_sets.items():
                    read_sets[first + position] = read_set
    return ValidatedWrite(b"".join(pieces), sum(counts), read_sets, sum(weights))


def _discard_nested(txn: Txn) -> None:
    """`DiscardUnknownFields` silently stops at about 64 levels, so each nested txn needs its own call."""
    for step in txn.success + txn.failure:
        if type(step) is Txn:
            _discard_unknown(step.request)
            _discard_nested(step)


def submit(node: Node, commands: ValidatedWrite, context: Context, *, operations: int = 0) -> Awaitable[Sequence[Any]]:
    """Call `Node.submit` with the caller, the connection and the remaining time of a request."""
    return node.submit(
        commands.data,
        commands.command_count,
        caller=context.caller,
        timeout_s=context.timeout_s,
        operations=operations,
        connection=context.address,
        read_sets=ReadSets(commands.read_sets) if commands.read_sets else None,
    )


def submit_then(
    node: Node,
    commands: ValidatedWrite,
    respond: Callable[[Any], None],
    *,
    caller: Caller,
    timeout_s: float,
    connection: str = "",
    renewal: Renewal | None = None,
    calls: Sequence[PendingCall] = (),
    answer_one: Callable[[int, Any], None] | None = None,
) -> Reply:
    """Like `submit`, but pass the responses or the error to `respond`, possibly before this call returns.

    `calls` has the call of each command, if they can come from several connections. See `ReadSets` for `answer_one`.
    """
    read_sets = _read_sets_of(commands.read_sets, calls, answer_one) if commands.read_sets else None
    return node.submit_then(
        commands.data,
        commands.command_count,
        respond,
        caller=caller,
        timeout_s=timeout_s,
        connection=connection,
        renewal=renewal,
        read_sets=read_sets,
    )


def _read_sets_of(
    found: Mapping[int, ReadSet], calls: Sequence[PendingCall], answer_one: Callable[[int, Any], None] | None
) -> ReadSets:
    def has_left(position: int) -> bool:
        call = calls[position]
        return isinstance(call, ServedStream) and call.is_over

    return (
        ReadSets(found, lambda position: calls[position].connection_name, has_left, answer_one)
        if calls
        else ReadSets(found)
    )
