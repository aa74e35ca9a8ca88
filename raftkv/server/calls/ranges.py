"""Reads ranges of any length. A short range is read in one step. A long range is read in several steps, between which
the state machine does other work.

The whole response belongs to one revision, which is fixed when reading starts.

A read takes memory from the budget (`raftkv.system.memory_budget`) after each step, and waits for room before the next
one. A *huge* range, which takes a large part of the budget, looks up the sizes of its values, so that it is refused
before it has read a whole budget of them from the disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext, suppress
from time import monotonic
from typing import Any, Final, TypeVar

from raftkv.errors import BATCH_ANSWERS_TOO_LARGE, DeadlineExceeded, ResourceExhausted, Unavailable
from raftkv.node import Node
from raftkv.pb import rpc_pb2
from raftkv.pb.fast_parse import begins_with_header
from raftkv.pb.txns import Txn
from raftkv.server.calls.long_reads import PAGE_BYTES, Slot
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.key_blocks import ANSWER_BYTES_MAX
from raftkv.state.mvcc.work_limit import WorkLimit
from raftkv.system.memory_budget import Reservation

R = TypeVar("R", bound="RangeReading")

SLICE_KEYS = 100
SLICES_AT_ONCE = 12
"""Maximum number of slices, of `SLICE_KEYS` keys each, in one step. One step is enough for most ranges."""
BYTES_AT_ONCE = 640 * 1024
"""A step ends after this number of bytes, which is about the size of 500 Kubernetes objects."""
STEP_S: Final = 0.005
"""A step also ends after this time, because comparing or sorting large values can take long."""
SHORT_GETS_MAX: Final = 16
"""A request with more gets is executed on the state machine's thread, not on the event loop."""
READ_WEIGHT = 32
"""The `weight` of one step for `Node.read`, in reads of a single key. A step of a new range takes about 1 ms."""
SHORT_RANGE_WEIGHT: Final = 8
"""The same for a short range."""
CATCH_UP_S: Final = 5.0
"""Longest wait of a serializable read for its revision."""


class RangeReading:
    """Reads one range, or all ranges of a txn that only reads. Create the object on the state machine's thread.
    Afterwards, call `read_rest` on the event loop if `is_long` is True.

    Raises:
        Compacted, FutureRevision.
        ResourceExhausted: the response would be too large.
    """

    def __init__(
        self,
        machine: StateMachine,
        request: rpc_pb2.RangeRequest | Txn,
        caller: Caller,
        room: WorkLimit | None = None,
        *,
        joined_bytes_max: int = ANSWER_BYTES_MAX,
    ) -> None:
        """`room` is the remaining size for the responses to a batch of raftkv's client; None if the size is not
        limited, as in etcd.
        """
        self.revision = machine.revision
        """The store's revision when reading began, which the header of the response contains."""
        self._room = room
        self._is_first_scan = False
        """Whether the last step has found deleted keys that all other reads will skip."""
        self._parts: list[bytes] = []
        self.size = 0
        """Number of bytes that were read so far."""
        self._sorted_bytes = 0
        self._rest: Iterator[bytes] | None = None
        self._unmeasured_request = None if isinstance(request, Txn) else request
        """The request, until `_wait_until_it_fits` has looked up the size of its response."""
        if room is not None and room.is_spent:
            raise ResourceExhausted(BATCH_ANSWERS_TOO_LARGE)
        if isinstance(request, Txn):
            self._rest = machine.txn_slices(request, caller, SLICE_KEYS)
        elif request.range_end:
            self._rest = machine.range_slices(request, caller, SLICE_KEYS, joined_bytes_max)
        else:
            self._add(machine.range_bytes(request, caller))
            return
        try:
            self.read_on(machine)
        except ResourceExhausted:
            self._close()
            raise

    @property
    def held_bytes(self) -> int:
        """The memory of the parts, and of the keys that are being sorted."""
        return self.size + (self._sorted_bytes if self.is_long else 0)

    @property
    def parts(self) -> list[bytes]:
        """The parts that together form `response`."""
        assert not self.is_long, "the response is incomplete"
        return self._parts

    @property
    def response(self) -> bytes:
        """The serialized response. Its header has only the revision."""
        return b"".join(self.parts)

    @property
    def has_header(self) -> bool:
        """Whether the last part of a range was read. A step can end there, so `is_long` can still be True."""
        return bool(self._parts) and begins_with_header(self._parts[-1])

    @property
    def is_long(self) -> bool:
        """Whether a part of the range must still be read."""
        return self._rest is not None

    @property
    def is_one_slice(self) -> bool:
        """Whether the response is complete with one part for its keys, and one for its header."""
        return self._rest is None and len(self._parts) <= 2

    async def read_rest(self, node: Node, slot: Slot, reservation: Reservation | None = None) -> None:
        """Wait for a turn among the long reads, and then read the rest of the range. `reservation` must include `held_bytes`,
        and grows with it. The node's own reads have none.

        Raises:
            Compacted: a snapshot has replaced the state during the read.
            ResourceExhausted: the response is too large, or the read got no turn or no memory in time.
            Unavailable, DeadlineExceeded: the node stopped, or the timeout has passed.
        """
        try:
            while self.is_long:
                if not self._is_first_scan or self.size >= PAGE_BYTES:
                    await slot.acquire()
                held_bytes = self.held_bytes
                async with slot.scan_step() if self._is_first_scan else nullcontext():
                    await node.read_local(self.read_on, timeout_s=slot.left_s, weight=READ_WEIGHT)
                if reservation is not None:
                    await reservation.wait_to_add(self.held_bytes - held_bytes, slot.left_s / 2, may_exceed=True)
                    if self._unmeasured_request is not None and self.is_long and reservation.is_huge:
                        request, self._unmeasured_request = self._unmeasured_request, None
                        await self._wait_until_it_fits(request, node, slot, reservation)
        except BaseException:
            self._parts = []
            raise
        finally:
            self.close(node)

    async def _wait_until_it_fits(
        self, request: rpc_pb2.RangeRequest, node: Node, slot: Slot, reservation: Reservation
    ) -> None:
        """Wait for room for the whole response, as far as its size is known. Raises ResourceExhausted."""
        revision = request.revision if request.revision > 0 else self.revision
        sizes = await node.read_local(lambda machine: machine.range_sizes(request, revision), timeout_s=slot.left_s)
        least_bytes = 0
        while (size := await node.read_local(lambda _: next(sizes, None), timeout_s=slot.left_s)) is not None:
            least_bytes = size
        if (more := least_bytes - self.held_bytes) > 0:
            await reservation.wait_to_add(more, slot.left_s / 2, may_exceed=True)
            reservation.add(-more)  # The budget takes the reservations of reads for allocated memory.

    def take(self) -> bytes:
        """Return the part of the serialized response that was read since the last call of this method."""
        parts, self._parts = self._parts, []
        self.size = 0
        return b"".join(parts)

    def close(self, node: Node) -> None:
        """Release the resources of an unfinished read, on the state machine's thread."""
        if self._rest is not None:
            self._parts = []
            node.run(lambda _: self._close())

    def read_on(self, machine: StateMachine) -> None:
        """Read the next part of the range on the state machine's thread."""
        counts = machine.operation_counts
        scanned_before = counts.first_scanned
        has_scan_turn, self._is_first_scan = self._is_first_scan, False
        held_max = self.held_bytes + BYTES_AT_ONCE
        end = monotonic() + STEP_S
        for _ in range(SLICES_AT_ONCE):
            sorted_before = counts.sorted_bytes
            part = None if self._rest is None else next(self._rest, None)
            self._sorted_bytes += counts.sorted_bytes - sorted_before
            if part is None:
                self._rest = None
                return
            self._add(part)
            self._is_first_scan = counts.first_scanned > scanned_before
            if self.held_bytes >= held_max or monotonic() >= end or (self._is_first_scan and not has_scan_turn):
                return

    def _add(self, part: bytes) -> None:
        if self._room is not None and not self._room.has_room(len(part)):
            raise ResourceExhausted(BATCH_ANSWERS_TOO_LARGE)
        self._parts.append(part)
        self.size += len(part)

    def _close(self) -> None:
        rest: Any = self._rest
        self._rest = None
        if rest is not None:
            rest.close()


def newest_revision(request: rpc_pb2.RangeRequest | Txn) -> int:
    """Return the highest revision that a range, or a txn that only reads, asks for; 0 for none."""
    steps = request.success + request.failure if isinstance(request, Txn) else [request]
    return max((step.revision for step in steps if isinstance(step, rpc_pb2.RangeRequest)), default=0)


async def catch_up(node: Node, revision: int, timeout_s: float) -> None:
    """Before a serializable read of a revision that another member might have told the client, wait for that revision.

    Without a quorum, the read goes on with this member's state, and fails with FutureRevision.
    """
    if node.lacks(revision) and not node.serving.is_cut_off:
        with suppress(Unavailable, DeadlineExceeded):
            await node.read(lambda _: None, timeout_s=min(timeout_s / 2, CATCH_UP_S), is_short=True)


async def begin_with_room(
    node: Node, begin: Callable[[], Awaitable[R]], reservation: Reservation, timeout_s: float
) -> R:
    """Take the first step of a read, and add its memory to the empty `reservation`.

    Only that step shows how much it needs. If there is no room, its result is dropped, and it is repeated later.
    Otherwise, thousands of waiting reads would hold a megabyte each.

    Raises:
        ResourceExhausted: there was no room within half of the timeout.
    """
    reading = await begin()
    held_bytes = reading.held_bytes
    if reservation.try_add(held_bytes):
        return reading
    reading.close(node)
    del reading
    await reservation.wait_to_add(held_bytes, timeout_s / 2)
    reading = await begin()
    reservation.resize(reading.held_bytes)
    return reading
