"""Reads keys for the node's own metrics: from its local state, without a login, and uncounted in the metrics."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.node import Node
from raftkv.pb import paths
from raftkv.pb.rpc_pb2 import RangeRequest, TxnRequest
from raftkv.pb.txns import Txn
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.ranges import READ_WEIGHT, RangeReading
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine

if TYPE_CHECKING:
    from raftkv.client.operation import Operation

T = TypeVar("T")

READ_S: Final = 60.0


class OwnReads:
    """Executes ranges, and txns that only read, in steps between the requests of clients."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._limit = LongReadLimit()

    async def read(self, request: RangeRequest | TxnRequest) -> bytes:
        """Return the serialized response, or raise RequestError."""
        with self._limit.slot(READ_S) as slot:
            reading = await self._node.read_local(
                lambda machine: _UncountedReading(machine, request), timeout_s=READ_S, weight=READ_WEIGHT
            )
            if reading.is_long:
                await reading.read_rest(self._node, slot)
            return reading.response

    async def send(self, operation: Operation[T], timeout: float | None) -> T:
        """Implements the client's `Requester`, so that its functions can read this node's store."""
        # `otherwise` is the equivalent in etcd's API of an operation that only raftkv has.
        kind = operation.kind.otherwise or operation.kind
        assert (kind.path, kind.reads) in ((paths.RANGE, True), (paths.TXN, True)), (
            f"{kind.name} does not only read keys"
        )
        request = (TxnRequest if kind.path == paths.TXN else RangeRequest).FromString(operation.request)
        return operation.convert(kind.parse(await self.read(request)))


class _UncountedReading(RangeReading):
    def __init__(self, machine: StateMachine, request: RangeRequest | TxnRequest) -> None:
        with _uncounted(machine):
            super().__init__(machine, Txn(request) if isinstance(request, TxnRequest) else request, THE_NODE)

    def read_on(self, machine: StateMachine) -> None:
        with _uncounted(machine):
            super().read_on(machine)


@contextmanager
def _uncounted(machine: StateMachine) -> Iterator[None]:
    counts = machine.operation_counts
    before = counts.ranges, counts.txns
    try:
        yield
    finally:
        counts.ranges, counts.txns = before
