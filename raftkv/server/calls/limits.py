"""Checks whether writes follow etcd's rules, are small enough, and fit into the database, before they enter the log.

Checks that depend on the store's contents belong to the state machine, because every replica must get the same result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from google.protobuf.message import Message

from raftkv.command_table import CLIENT_COMMANDS
from raftkv.errors import (
    CORRUPT,
    LONG_KEYS_UNDECIDED,
    NO_SPACE,
    REQUEST_TOO_LARGE,
    DataLoss,
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    ResourceExhausted,
    Unavailable,
)
from raftkv.node import Node
from raftkv.pb import key_queue_requests, rpc_pb2, store_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES, SMALL_BYTES_MAX
from raftkv.server.space.keeper import SpaceKeeper
from raftkv.state.machine import Alarms
from raftkv.state.mvcc import validate
from raftkv.state.mvcc.commands import is_readonly
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from raftkv.version import LONG_KEYS

EVICTION_WAIT_MAX_S = 5.0
WITH_RESERVE = ("lock", "claim")  # Jobs might take locks.


@dataclass(frozen=True, kw_only=True, slots=True)
class Limits:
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
    is_undecided: Callable[[int], bool] = lambda _: False
    """Returns whether this node does not know yet if all members support a cluster version."""

    def must_wait(self) -> bool:
        """Return whether a write might need `catch_up` or `wait_for_room`."""
        return bool(self.alarms()) or self.is_making_room()

    async def catch_up(self, node: Node, *, timeout_s: float) -> None:
        """If an alarm is active, wait until this node has applied all acknowledged changes, because the alarm might
        have been cleared. Without a quorum, the alarm stays in effect. Call this before the checks.
        """
        if self.alarms():
            with suppress(Unavailable, DeadlineExceeded):
                await node.read(lambda _: None, timeout_s=timeout_s / 2)

    def room_deadline(self, timeout_s: float) -> float | None:
        """Return until when the writes of a call may `wait_for_room`, or None if they need not."""
        return asyncio.get_running_loop().time() + timeout_s / 2 if self.is_making_room() else None

    async def wait_for_room(self, operation: str, request: Message, deadline: float) -> None:
        """Wait for the compaction, unless even a full store would accept this operation. Call this before the checks.

        Raises:
            ResourceExhausted: there is no room at the deadline.
        """
        if self.space is None or not (operation == "lease_grant" or CLIENT_COMMANDS[operation].adds_data(request)):
            return
        if not ((operation in WITH_RESERVE or getattr(request, "usesReserve", False)) and self.has_reserve()):
            await self.space.wait_for_room(deadline)

    async def wait_for_eviction(self, commands: Iterable[store_pb2.Command], *, timeout_s: float) -> None:
        """Delay small evictable values that arrive faster than they are evicted. Call this while `is_evicting`."""
        puts = (put for command in commands for put in _puts_of(command) if put.lease in EVICTABLE_LEASES)
        sizes = [put.ByteSize() for put in puts if len(put.value) <= SMALL_BYTES_MAX]
        if sizes and self.space is not None:
            await self.space.admit_small(len(sizes), sum(sizes), timeout_s=min(timeout_s / 4, EVICTION_WAIT_MAX_S))

    def check(self, command: store_pb2.Command) -> bool:
        """Raise the same errors as etcd if a command is not allowed. This removes `usesReserve` from the command, because
        a member of an earlier release would log a repetition of it without that field.

        Returns:
            Whether a worker adds data with it. Call `note_worker` if it is then accepted.

        Raises:
            InvalidArgument: the request is malformed or too large.
            DataLoss: the command writes, although the data of a member differs from that of the others.
            ResourceExhausted: the command might add data, although the database is full.
            Unavailable: see `check_keys`.
        """
        operation = command.WhichOneof("operation")
        validate.check_command(command, self.txn_ops_max)
        if uses_reserve := operation == "txn" and command.txn.usesReserve:
            command.txn.usesReserve = False
        size = command.ByteSize()
        self.check_size(size)
        if size > KEY_BYTES_MAX and self.is_undecided(LONG_KEYS):
            self.check_keys(command.put.key if operation == "put" else _longest_key_put(command.txn))
        if CLIENT_COMMANDS[operation].adds_data(getattr(command, operation)):
            self.check_room(uses_reserve=uses_reserve or operation in WITH_RESERVE)
            if self.space is not None and size > SMALL_BYTES_MAX and not uses_reserve and _may_be_dropped(command):
                self.space.admit_large(size)
            return operation == "claim" or (uses_reserve and not _takes_lock(command.txn))
        if self.alarms() and not _only_reads(command):
            self.check_sound()
        return False

    def note_worker(self) -> None:
        if self.space is not None:
            self.space.note_worker()

    def admits(self, size: int) -> bool:
        """Return whether `check` certainly accepts all plain puts of a batch that has `size` bytes."""
        if size > SMALL_BYTES_MAX and self.is_evicting():
            return False
        return size <= self.request_bytes_max and not (self.is_full() or self.is_making_room() or self.alarms())

    def is_evicting(self) -> bool:
        """Return whether `check` might refuse large evictable values."""
        return self.space is not None and self.space.is_near()

    def check_size(self, size: int) -> None:
        """Raises InvalidArgument if the command is too large."""
        if size > self.request_bytes_max:
            raise InvalidArgument(REQUEST_TOO_LARGE)

    def check_keys(self, longest: bytes) -> None:
        """Check whether all members support the longest key that a command writes.

        Raises:
            Unavailable: the cluster is new or has just been upgraded, and it is not known yet whether all members
                support such long keys.
        """
        if len(longest) > KEY_BYTES_MAX and self.is_undecided(LONG_KEYS):
            raise Unavailable(LONG_KEYS_UNDECIDED.format(limit=KEY_BYTES_MAX), outcome=Outcome.NOT_APPLIED)

    def check_room(self, *, uses_reserve: bool = False) -> None:
        """Check whether a write is allowed to add data to the database.

        The leader refuses new data as soon as its database exceeds the limit. It also raises the alarm NOSPACE
        (`space`), which makes the others refuse. An alarm that an operator has raised leaves no reserve.

        Raises:
            DataLoss, ResourceExhausted: see `check`.
        """
        alarms = self.alarms()
        if alarms:  # Usually, there are no alarms, and the check can be skipped.
            self.check_sound()
        if self.is_full() or (alarms and self._is_on(rpc_pb2.NOSPACE)):
            is_excepted = uses_reserve and all(one.by_itself for one in alarms) and self.has_reserve()
            if not is_excepted:
                raise ResourceExhausted(NO_SPACE)

    def check_sound(self) -> None:
        """Raises DataLoss if the data of a member differs from that of the others; Unavailable if those still serve."""
        if self._is_on(rpc_pb2.CORRUPT):
            raise Unavailable(CORRUPT, outcome=Outcome.NOT_APPLIED) if self.is_outvoted() else DataLoss(CORRUPT)

    def _is_on(self, kind: int) -> bool:
        return any(alarm.kind == kind for alarm in self.alarms())


def _puts_of(command: store_pb2.Command) -> list[rpc_pb2.PutRequest]:
    """Return the puts of a command that succeeds, with an empty one for each other operation."""
    return [operation.request_put for operation in command.txn.success] or [command.put]


def _may_be_dropped(command: store_pb2.Command) -> bool:
    """Return whether a command only puts large values of evictable keys."""
    return all(put.lease in EVICTABLE_LEASES and len(put.value) > SMALL_BYTES_MAX for put in _puts_of(command))


def _takes_lock(txn: rpc_pb2.TxnRequest) -> bool:
    puts = (operation.request_put for operation in txn.success)
    return all(put.key.endswith(key_queue_requests.key_of(b"/", put.lease)) for put in puts)


def _only_reads(command: store_pb2.Command) -> bool:
    return command.HasField("range") or (command.HasField("txn") and is_readonly(command.txn))


def _longest_key_put(request: rpc_pb2.TxnRequest) -> bytes:
    """Return the longest key that a transaction or its nested transactions can put; empty if they put no key."""
    keys = (
        _longest_key_put(operation.request_txn) if operation.HasField("request_txn") else operation.request_put.key
        for branch in (request.success, request.failure)
        for operation in branch
    )
    return max(keys, key=len, default=b"")
