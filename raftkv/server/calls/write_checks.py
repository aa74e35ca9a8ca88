"""Admits writes to the log. The same steps apply to unary calls, JSON and the commands of a batch.

    validate ──► try_admit ──────────────────────────────────► the log
       │           │  └──► wait ──► check again ─────────────────┘
       ▼           ▼                    ▼
    invalid     refused              refused

A write waits only if it cannot be accepted yet: its alarm might have been cleared, a compaction is making room, or
evictions have fallen behind. A fast path may accept a write (`admits`) or fall back to these steps, but never refuses.

The apply thread can change the alarms and the size of the database at any moment. Each decision therefore reads them
once. With a second look, a write that only had to wait could be refused.

Checks that depend on the store's contents belong to the state machine, because every replica must get the same result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from raftkv.command_table import CLIENT_COMMANDS
from raftkv.errors import (
    CORRUPT,
    NO_SPACE,
    REQUEST_TOO_LARGE,
    DataLoss,
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    RequestError,
    ResourceExhausted,
    Unavailable,
    as_result,
)
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES, SMALL_BYTES_MAX
from raftkv.pb.txns import Txn
from raftkv.server.calls.context import Context
from raftkv.server.space.keeper import SpaceKeeper
from raftkv.state.machine import Alarms
from raftkv.state.mvcc import validate

EVICTION_WAIT_MAX_S = 5.0
WITH_RESERVE = ("lock", "claim")  # Jobs might take locks.


@dataclass(frozen=True, kw_only=True, slots=True)
class WriteChecks:
    """The rules for the writes of clients. Use this class only on the event loop."""

    request_bytes_max: int
    txn_ops_max: int
    is_full: Callable[[], bool] = lambda: False
    """See `Capacity.is_full`."""
    is_making_room: Callable[[], bool] = lambda: False
    has_reserve: Callable[[], bool] = lambda: False
    space: SpaceKeeper | None = None
    alarms: Callable[[], Alarms] = tuple
    """Returns the alarms that this node obeys, according to its applied state."""
    is_outvoted: Callable[[], bool] = lambda: False
    """Returns whether this node's data is wrong, while a quorum of the others serves."""

    def admits(self, size: int) -> bool:
        """Return whether valid commands of this size may skip `try_admit`. A txn with `usesReserve` never may."""
        if size > self.request_bytes_max or (self.space is not None and self.space.is_near()):
            return False
        return not (self.is_full() or self.is_making_room() or self.alarms())

    def validate(self, command: store_pb2.Command) -> Txn | None:
        """Raise the same errors as etcd if a client may not send this command. For a txn, returns its decoded form.

        Raises:
            InvalidArgument: the request is malformed or too large.
        """
        txn = validate.check_command(command, self.txn_ops_max)
        self.check_size(command)
        return txn

    def check_size(self, command: store_pb2.Command) -> None:
        """The rest of `validate`, for a command that is well-formed."""
        if command.ByteSize() > self.request_bytes_max:
            raise InvalidArgument(REQUEST_TOO_LARGE)

    def try_admit(self, command: store_pb2.Command) -> bool:
        """Admit a valid command and return True, or return False if it must wait.

        Raises:
            DataLoss, ResourceExhausted, Unavailable: see `admit`. Waiting would not help.
        """
        alarms, is_making_room = self.alarms(), self.is_making_room()
        try:
            self._check(command, alarms, is_making_room=is_making_room)
        except RequestError:
            if alarms or is_making_room:
                return False
            raise
        if self.space is not None and self.space.is_near():
            sizes = _small_evictable_sizes(command)
            if sizes and not self.space.try_admit_small(sum(sizes)):
                return False
        self._accept(command)
        return True

    async def admit(self, node: Node, command: store_pb2.Command, context: Context) -> None:
        """Admit a valid command. A wait takes at most half of the remaining time.

        Raises:
            ResourceExhausted: the command might add data, although the database is full.
            DataLoss: the command writes, although the data of a member differs from that of the others.
            Unavailable: this member's data is wrong, but the others still serve.
        """
        if not self.try_admit(command):
            is_making_room = await self._wait(node, [command], context)
            self._check(command, self.alarms(), is_making_room=is_making_room)
            self._accept(command)

    async def admit_later(
        self, node: Node, commands: Sequence[store_pb2.Command], context: Context
    ) -> list[RequestError | None]:
        """Like `admit`, for commands that `try_admit` has not admitted. Returns the error of each; None if admitted."""
        is_making_room = await self._wait(node, commands, context)
        errors: list[RequestError | None] = []
        for command in commands:
            try:
                self._check(command, self.alarms(), is_making_room=is_making_room)
                self._accept(command)
                errors.append(None)
            except RequestError as error:
                errors.append(as_result(error))
        return errors

    def _check(self, command: store_pb2.Command, alarms: Alarms, *, is_making_room: bool) -> None:
        """Raise an error if the state of the store forbids a command.

        The leader refuses new data as soon as its database exceeds the limit. It also raises the alarm NOSPACE
        (`space`), which makes the others refuse. An alarm that an operator has raised leaves no reserve.
        """
        is_above_limit = is_making_room or self.is_full()
        if not (alarms or is_above_limit):
            return
        kinds = {alarm.kind for alarm in alarms}
        if rpc_pb2.CORRUPT in kinds and not _only_reads(command):
            raise Unavailable(CORRUPT, outcome=Outcome.NOT_APPLIED) if self.is_outvoted() else DataLoss(CORRUPT)
        lacks_room = rpc_pb2.NOSPACE in kinds or is_above_limit
        if lacks_room and _adds_data(command):
            has_reserve = all(alarm.by_itself for alarm in alarms) and self.has_reserve()
            if not (has_reserve and _uses_reserve(command)):
                raise ResourceExhausted(NO_SPACE)

    def _accept(self, command: store_pb2.Command) -> None:
        """Take room for large evictable values, or raise ResourceExhausted. Then prepare the command for the log."""
        if command.txn.usesReserve:
            command.txn.usesReserve = False
        elif self.space is not None and self.space.is_near() and _may_be_dropped(command):
            self.space.admit_large(command.ByteSize())

    async def _wait(self, node: Node, commands: Sequence[store_pb2.Command], context: Context) -> bool:
        """Wait until the commands might be accepted, and return whether a compaction is still making room.

        Half of the time remains for applying them.
        """
        timeout_s = context.timeout_s
        waiting = context.with_timeout(timeout_s / 2)
        if self.space is not None and self.space.is_near():
            sizes = [size for command in commands for size in _small_evictable_sizes(command)]
            if sizes:
                await self.space.admit_small(len(sizes), sum(sizes), timeout_s=min(timeout_s / 4, EVICTION_WAIT_MAX_S))
        if self.alarms():
            # The alarm might have been cleared by an entry that this node has not applied. Without a quorum, it stays.
            with suppress(Unavailable, DeadlineExceeded):
                await node.read(lambda _: None, timeout_s=waiting.timeout_s)
        return self.space is not None and await self.space.wait_for_room(waiting.timeout_s)


def _adds_data(command: store_pb2.Command) -> bool:
    operation: str = command.WhichOneof("operation")
    if operation in CLIENT_COMMANDS:
        return CLIENT_COMMANDS[operation].adds_data(getattr(command, operation))
    return operation == "lease_grant"


def _uses_reserve(command: store_pb2.Command) -> bool:
    if command.WhichOneof("operation") in WITH_RESERVE:
        return True
    return command.txn.usesReserve or command.lease_grant.usesReserve


def _small_evictable_sizes(command: store_pb2.Command) -> list[int]:
    puts = (put for put in _puts_of(command) if put.lease in EVICTABLE_LEASES)
    return [put.ByteSize() for put in puts if len(put.value) <= SMALL_BYTES_MAX]


def _puts_of(command: store_pb2.Command) -> list[rpc_pb2.PutRequest]:
    """Return the puts of a command that succeeds, with an empty one for each other operation."""
    return [operation.request_put for operation in command.txn.success] or [command.put]


def _may_be_dropped(command: store_pb2.Command) -> bool:
    """Return whether a command only puts large values of evictable keys."""
    return all(put.lease in EVICTABLE_LEASES and len(put.value) > SMALL_BYTES_MAX for put in _puts_of(command))


def _only_reads(command: store_pb2.Command) -> bool:
    return command.HasField("range") or (command.HasField("txn") and Txn(command.txn).is_readonly)
