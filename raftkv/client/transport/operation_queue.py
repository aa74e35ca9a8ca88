"""The operations of a client that have no response yet: a queue of waiting operations, and the calls in flight.

The queue is limited in number and size. If the queue is full, new callers wait in order of arrival, each of them until
its own deadline. Renewals of leases overtake all other operations, which might wait for a backlog of the servers.

A *batch* is one request with several operations. `operation.py` describes the attributes of an operation.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final

from raftkv.client.operation import OPEN_SESSION, Operation
from raftkv.client.transport.connection import Connection

NEVER: Final = float("inf")
SMALL_BATCH_BYTES: Final = 2 << 10
SMALL_BATCH_OPERATIONS: Final = 40
"""A batch within both limits has less than 4 KiB, which a server accepts even while it is short of memory."""


class OperationQueue:
    """A limited queue of operations.

    Attributes:
        earliest: a time that is not later than any deadline of the operations in the queue.
        bytes: total size of the requests.
    """

    def __init__(self, *, operations_max: int, bytes_max: int) -> None:
        self.earliest = NEVER
        self.bytes = 0
        self._operations: deque[Operation[Any]] = deque()
        self._renewals: deque[Operation[Any]] = deque()
        self._operations_max = operations_max
        self._bytes_max = bytes_max
        self._for_room: deque[asyncio.Future[None]] = deque()

    def __len__(self) -> int:
        return len(self._renewals) + len(self._operations)

    def __iter__(self) -> Iterator[Operation[Any]]:
        return chain(self._renewals, self._operations)

    @property
    def must_wait(self) -> bool:
        """Whether a new caller must wait, because the queue is full or other callers are already waiting."""
        return len(self._operations) >= self._operations_max or self.bytes >= self._bytes_max or len(self._for_room) > 0

    async def room(self, timeout: float) -> None:
        """Wait until the queue has space for another operation.

        Raises:
            TimeoutError: the queue had no space in time.
        """
        turn = asyncio.get_running_loop().create_future()
        self._for_room.append(turn)
        async with asyncio.timeout(timeout):
            await turn

    def append(self, operation: Operation[Any]) -> None:
        """Add an operation. If the queue is full (`must_wait`), the caller must first wait for `room`."""
        (self._renewals if operation.kind.renews else self._operations).append(operation)
        self.bytes += len(operation.request)
        if operation.deadline < self.earliest:
            self.earliest = operation.deadline

    def put_back(self, operations: Sequence[Operation[Any]]) -> None:
        """Put operations back at the front of the queue in their original order, even if the queue is full.

        The request for a session stays first, because a write in front of it would wait for it until the deadline.
        """
        for operation in reversed(operations):
            queue = self._renewals if operation.kind.renews else self._operations
            queue.insert(1 if queue and queue[0].kind is OPEN_SESSION else 0, operation)
            self.bytes += len(operation.request)
            self.earliest = min(self.earliest, operation.deadline)

    def first(self) -> Operation[Any] | None:
        """Return the next operation. Operations are removed if their caller already has a result or no longer waits."""
        while self._renewals or self._operations:
            operation = (self._renewals or self._operations)[0]
            if not operation.waiter.done():
                return operation
            self.pop()
        return None

    def pop(self) -> Operation[Any]:
        """Remove the first operation."""
        operation = (self._renewals or self._operations).popleft()
        self.bytes -= len(operation.request)
        return operation

    def take(self, *, operations_max: int, bytes_max: int, repeatable_only: bool = False) -> list[Operation[Any]]:
        """Remove and return the operations of the next batch. It ends before an operation that must be sent alone. With
        `repeatable_only`, it also ends before one that is not repeatable.
        """
        operations = self._operations
        taken: list[Operation[Any]] = []
        size = 0
        while operations and len(taken) < operations_max:
            operation = operations[0]
            length = len(operation.request)
            if operation.lacked_room:
                bytes_max = min(bytes_max, SMALL_BATCH_BYTES)
                operations_max = min(operations_max, SMALL_BATCH_OPERATIONS)
                if len(taken) >= operations_max:
                    break
            if operation.alone or (taken and size + length > bytes_max):
                break
            if repeatable_only and not operation.is_repeatable:
                break
            operations.popleft()
            self.bytes -= length
            if not operation.waiter.done():
                taken.append(operation)
                size += length
        return taken

    def expired(self, now: float) -> list[Operation[Any]]:
        """Remove the operations whose deadline has passed, and update `earliest`."""
        if self.earliest > now:
            return []
        expired = [operation for operation in self if operation.deadline <= now]
        if expired:
            self._renewals = deque(operation for operation in self._renewals if operation.deadline > now)
            self._operations = deque(operation for operation in self._operations if operation.deadline > now)
            self.bytes = sum(len(operation.request) for operation in self)
        self.earliest = min((operation.deadline for operation in self), default=NEVER)
        return expired

    def let_in(self) -> None:
        """Wake as many waiting callers as the queue has space for."""
        free = self._operations_max - len(self._operations) if self.bytes < self._bytes_max else 0
        while self._for_room and free > 0:
            turn = self._for_room.popleft()
            if not turn.done():
                turn.set_result(None)
                free -= 1

    def clear(self) -> list[Operation[Any]]:
        """Remove all operations from the queue, and wake all waiting callers."""
        operations = list(self)
        self._renewals.clear()
        self._operations.clear()
        self.bytes = 0
        self.earliest = NEVER
        while self._for_room:
            turn = self._for_room.popleft()
            if not turn.done():
                turn.set_result(None)
        return operations


class InFlightCall:
    """A batch or a single operation that was sent, and has no response yet."""

    __slots__ = ("batched", "connection", "earliest", "is_stalled", "latest", "moved", "operations", "started")

    def __init__(self, connection: Connection, operations: list[Operation[Any]], *, batched: bool) -> None:
        deadlines = [operation.deadline for operation in operations]
        self.connection = connection
        self.operations = operations
        self.batched = batched
        self.started = time.monotonic()
        self.earliest = min(deadlines)
        self.latest = max(deadlines)
        self.is_stalled = False  # Whether this call has already made the pool look for another server.
        self.moved = False  # Whether repeatable operations of this call were queued again for another endpoint.

    def stalls_at(self, size: int = 0) -> float:
        """Return the time at which the server counts as silent; see `Silence.leave_at`."""
        moves = min(operation.moves for operation in self.operations)
        return self.connection.silence.leave_at(
            sent_at=self.started,
            deadline=self.latest,
            received_at=self.connection.answered_at,
            moves=moves,
            size=size,
            logs_in=self.connection.token is None,
        )

    @property
    def is_divisible(self) -> bool:
        """Whether a server that has no memory for this batch might accept some of its operations in smaller ones."""
        count, size = len(self.operations), sum(len(one.request) for one in self.operations)
        return count > SMALL_BATCH_OPERATIONS or (count > 1 and size > SMALL_BATCH_BYTES)

    @property
    def is_overtaken(self) -> bool:
        """Whether the client has left the server, and no caller needs its response any more."""
        return self.moved and all(operation.waiter.done() for operation in self.operations)

    def has_moved(self, operation: Operation[Any]) -> bool:
        """Return whether the operation was already moved to another call."""
        return self.moved and operation.is_repeatable
