"""etcd's method `RangeStream` returns a range of any length as a stream of messages of limited size.

Together, the messages have the same content as the response of `Range` to the same request. All messages of a stream
show the store at the same revision. The last message also contains the header and the fields `more` and `count`.

    state machine   read a step ──┐        read a step ──┐           the next step only after the client has taken
    event loop                    └─► message ─► client  └─► ...     the last message: a slow reader holds no memory

A stream ends with an error if its revision is compacted or users or roles change before everything is read, as in etcd.
A stream that is read slowly does not keep compacted revisions on the disk.

As in `Range`, a sort target without a sort order means ascending order. Such a stream keeps the sorted keys in memory
until it ends, so only a few are served at a time.

Source: etcd 3.7.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable
from contextlib import aclosing
from functools import partial
from typing import Final

from raftkv.errors import AUTH_REVISION_OLD, COMPACTED, Compacted, InvalidArgument, Unimplemented
from raftkv.node import Node
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.encode_responses import streamed_range
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import ServeMany
from raftkv.server.calls.long_reads import LongReadLimit, let_writes_pass
from raftkv.server.calls.ranges import READ_WEIGHT, RangeReading, begin_with_room, catch_up
from raftkv.server.calls.responses import timeline_header_bytes
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc import validate
from raftkv.system.memory_budget import Reservation, Use

MESSAGE_BYTES_MIN: Final = 256 * 1024
"""A message is sent as soon as it has this size. It can be larger, because the data of one step is never divided. It
stays below 4 MiB, the default limit of gRPC clients, unless a value exceeds the default of --max-request-bytes.
"""
STEP_S: Final = 60.0
"""Time limit for each step of a long range after the first, including the wait for other long reads."""
STEP_BYTES: Final = 2 << 20
"""A step waits for this much memory, which it rarely exceeds."""
NO_CUSTOM_ORDER: Final = "RangeStream does not support custom sort orders"
NO_REVISION_FILTERS: Final = "RangeStream does not support revision filters"


class RangeStreamService:
    """Implements RangeStream. `long_reads` limits how many long reads run at the same time on this node."""

    def __init__(self, node: Node, long_reads: LongReadLimit) -> None:
        self._node = node
        self._long_reads = long_reads
        self._sorted_slots = LongReadLimit()

    def many(self) -> dict[str, ServeMany]:
        return {paths.RANGE_STREAM: self.range_stream}

    async def range_stream(self, request: rpc_pb2.RangeRequest, context: Context) -> AsyncGenerator[bytes, None]:
        """Read a range, and yield it as serialized messages.

        Raises:
            InvalidArgument: the request is malformed, or users or roles have changed since the stream began.
            Unimplemented: the request has a custom sort order or revision filters.
            Compacted: the revision was compacted, possibly after some messages were sent.
            FutureRevision, PermissionDenied, Unauthenticated, Unavailable, DeadlineExceeded: the same errors as for
                `Range`.
            ResourceExhausted: too many other long reads were running, or the member has no memory left for clients.
        """
        _check(request)
        if request.serializable:
            await catch_up(self._node, request.revision, context.timeout_s)
        reservation = self._long_reads.memory.reservation(Use.READS, context.caller.user)
        with reservation, self._sorted_slots.slot(context.timeout_s) as slot:
            if request.sort_target != rpc_pb2.RangeRequest.KEY:
                await slot.acquire()
            async with aclosing(self._messages(request, context, reservation)) as messages:
                async for message in messages:
                    yield message

    async def _messages(
        self, request: rpc_pb2.RangeRequest, context: Context, reservation: Reservation
    ) -> AsyncGenerator[bytes, None]:
        read, now = self._node.read_local if request.serializable else self._node.read, asyncio.get_running_loop().time
        began = now()

        def begin() -> Awaitable[_StreamedRange]:
            first_step = partial(_StreamedRange, request=request, caller=context.caller)
            return read(first_step, timeout_s=context.timeout_s, weight=READ_WEIGHT)

        reading = await begin_with_room(self._node, begin, reservation, context.timeout_s)
        try:
            while reading.is_long:
                if reading.size >= MESSAGE_BYTES_MIN and not reading.has_header:
                    await let_writes_pass(self._node, now() - began)
                    reservation.add(-reading.size)  # The call counts what its client does not read at once.
                    yield streamed_range(reading.take())
                    began = now()
                with self._long_reads.slot(STEP_S) as slot:
                    await slot.acquire()
                    await reservation.wait_to_add(STEP_BYTES, slot.left_s / 2, may_exceed=True)
                    await self._node.read_local(reading.read_next, timeout_s=slot.left_s, weight=READ_WEIGHT)
                    reservation.resize(reading.held_bytes)
        finally:
            reading.close(self._node)
        reservation.release()
        # This header also identifies the cluster's last restore (`raftkv.net.timelines`).
        yield streamed_range(reading.take() + timeline_header_bytes(self._node, reading.revision))


class _StreamedRange(RangeReading):
    """A range that is read in steps, during which users and roles must not change. Only for the state machine's thread."""

    def __init__(self, machine: StateMachine, request: rpc_pb2.RangeRequest, caller: Caller) -> None:
        self._revision = request.revision if request.revision > 0 else machine.revision
        self._users_revision = machine.records.users.revision
        super().__init__(machine, request, caller, joined_bytes_max=MESSAGE_BYTES_MIN)

    def read_next(self, machine: StateMachine) -> None:
        """Read the next part of the range.

        Raises:
            Compacted, InvalidArgument.
        """
        if machine.compact_revision > self._revision:
            raise Compacted(COMPACTED)
        if machine.records.users.is_on and machine.records.users.revision != self._users_revision:
            raise InvalidArgument(AUTH_REVISION_OLD)
        self.read_on(machine)


def _check(request: rpc_pb2.RangeRequest) -> None:
    """Refuse the sort orders and filters that `RangeStream` lacks."""
    validate.check_range(request)
    is_by_key = request.sort_target == rpc_pb2.RangeRequest.KEY and request.sort_order == rpc_pb2.RangeRequest.ASCEND
    if request.sort_order != rpc_pb2.RangeRequest.NONE and not is_by_key:
        raise Unimplemented(NO_CUSTOM_ORDER)
    if (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        raise Unimplemented(NO_REVISION_FILTERS)
