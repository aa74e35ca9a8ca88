"""The one way by which the commands of clients enter the log.

    bytes ──► parse ──► check ──────────────► Checked ──► submit ──► the log
                 ├────► check_if_plain ─────────┤
                 └────► check_txn ──────────────┘

Every member applies an entry, also after each restart, so one bad entry stops them all. Protobuf has many encodings for
a message, and a field can replace an earlier one. The door therefore trusts no look at raw bytes. It parses commands at
the depth that they have in an entry, validates the result, and logs the usual encoding of that result.

Services have validated their requests before, to give each call etcd's error (`write_checks`). The door does not rely
on that. The txn of a unary call is validated only here, to save time. Permissions depend on the state, so the state machine
checks them.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.command_table import CLIENT_COMMANDS
from raftkv.errors import InvalidArgument
from raftkv.net.listeners.rpc import PendingCall
from raftkv.net.listeners.served import Served
from raftkv.node import Node
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.turns import Reaches
from raftkv.node.requests.write_queue import Renewal
from raftkv.pb import store_pb2
from raftkv.pb.encode_requests import command_head
from raftkv.pb.txns import Txn
from raftkv.server.calls.context import Context
from raftkv.state.auth import Caller
from raftkv.state.auth.authorization import is_for_members
from raftkv.state.machine.plain_puts import MANY_COMMANDS, plain_puts
from raftkv.state.machine.write_cost import Reach, reach_of, reach_of_txn
from raftkv.state.mvcc import validate

WRITES: Final = frozenset(CLIENT_COMMANDS) - {"range"}
"""The kinds of commands that clients may encode themselves. Services build the other kinds, and name them."""
KIND_NOT_ALLOWED: Final = "raftkv: this call cannot write a command of the kind {kind}"

_parse = store_pb2.BatchRequest.FromString
_kind_of = store_pb2.Command.WhichOneof


class Checked(NamedTuple):
    """Serialized commands that may enter the log. Only this module creates them.

    Attributes:
        reaches: what they might read, by position (`write_cost`). The node lets costly commands take turns.
    """

    data: bytes
    command_count: int
    reaches: Mapping[int, Reach] | None = None


def parse(data: bytes) -> store_pb2.BatchRequest:
    """Parse serialized commands. Raises InvalidArgument if the members could not."""
    try:
        return _parse(data)
    except DecodeError:  # The request itself was parsed, so only the levels around it can be too many.
        raise InvalidArgument(validate.NESTED_TOO_DEEPLY) from None


def check_if_plain(batch: store_pb2.BatchRequest) -> Checked | None:
    """Like `check` for a batch of plain puts, which are valid. Returns None for any other batch."""
    commands = batch.commands
    if not (commands and commands[0].HasField("put")):
        return None
    batch.DiscardUnknownFields()
    data = batch.SerializeToString()
    return None if plain_puts(batch, data) is None else Checked(data, len(commands))


def check(batch: store_pb2.BatchRequest, kinds: Container[str] = WRITES, *, is_node: bool = False) -> Checked:
    """Validate commands, and remove their unknown fields, to which a later release could give a meaning.

    Raises:
        InvalidArgument: a command is malformed, not one of `kinds`, or only for members although a client has sent it.
    """
    commands = batch.commands
    if len(commands) >= MANY_COMMANDS and "put" in kinds and (plain := check_if_plain(batch)) is not None:
        return plain
    reaches = {}
    for position, command in enumerate(commands[:]):
        kind, txn = _kind_of(command, "operation"), None
        if kind in WRITES and kind in kinds:
            txn = validate.check_command(command, sys.maxsize)  # Services enforce the configured limit.
            if txn is not None and txn.has_nested:
                _discard_nested(txn)
        elif kind not in kinds or (is_for_members(command) and not is_node):
            raise InvalidArgument(KIND_NOT_ALLOWED.format(kind=kind))
        if (reach := reach_of(command, kind, txn)) is not None:
            reaches[position] = reach
    batch.DiscardUnknownFields()
    return Checked(batch.SerializeToString(), len(commands), reaches)


def check_txn(txn: Txn, ops_max: int) -> Checked:
    """Like `check`, for the txn of a parsed request. See `validate.check_decoded` for the arguments."""
    validate.check_decoded(txn, ops_max)
    request = txn.request
    request.DiscardUnknownFields()
    if txn.has_nested:
        _discard_nested(txn)
    serialized = request.SerializeToString()
    data = command_head("txn", len(serialized)) + serialized
    if txn.has_nested:  # Any other txn has only a few levels.
        parse(data)
    reach = reach_of_txn(txn)
    return Checked(data, 1, None if reach is None else {0: reach})


def joined(parts: Sequence[Checked]) -> Checked:
    """Return the commands of several parts, in their order."""
    if len(parts) == 1:
        return parts[0]
    count, reaches = 0, {}
    for _, part_count, part_reaches in parts:
        if part_reaches:
            for position, reach in part_reaches.items():
                reaches[count + position] = reach
        count += part_count
    return Checked(b"".join([part.data for part in parts]), count, reaches)


def _discard_nested(txn: Txn) -> None:
    """`DiscardUnknownFields` silently stops at about 64 levels, so each nested txn needs its own call."""
    for step in txn.success + txn.failure:
        if type(step) is Txn:
            step.request.DiscardUnknownFields()
            _discard_nested(step)


def submit(node: Node, commands: Checked, context: Context, *, operations: int = 0) -> Awaitable[Sequence[Any]]:
    """Call `Node.submit` with the caller, the connection and the remaining time of a request."""
    data, count, reaches = commands
    return node.submit(
        data,
        count,
        caller=context.caller,
        timeout_s=context.timeout_s,
        operations=operations,
        connection=context.address,
        reaches=Reaches(reaches) if reaches else None,
    )


def submit_then(
    node: Node,
    commands: Checked,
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

    `calls` has the call of each command, if they can come from several connections. See `Reaches` for `answer_one`.
    """
    data, count, found = commands
    reaches = _reaches_of(found, calls, answer_one) if found else None
    return node.submit_then(
        data,
        count,
        respond,
        caller=caller,
        timeout_s=timeout_s,
        connection=connection,
        renewal=renewal,
        reaches=reaches,
    )


def _reaches_of(
    found: Mapping[int, Reach], calls: Sequence[PendingCall], answer_one: Callable[[int, Any], None] | None
) -> Reaches:
    def has_left(position: int) -> bool:
        call = calls[position]
        return isinstance(call, Served) and call.is_over

    return (
        Reaches(found, lambda position: calls[position].connection, has_left, answer_one) if calls else Reaches(found)
    )
