"""Lets `raftkv migrate` raise the revision of a running cluster above that of its source.

Such a rise is a *jump* (`raftkv.state.machine.jumps`). The source is the cluster from which the keys were copied.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import FailedPrecondition, InvalidArgument
from raftkv.node import Node
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import submit_command
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.machine.jumps import WRONG_CLOCK, JumpOptions, revision_by_clock

REVISION_MAX: Final = 2**62
"""Leaves room for later writes and jumps in 63 bits."""


class JumpService:
    """Implements the method SkipRevisions."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def methods(self) -> dict[str, Serve]:
        return {paths.SKIP_REVISIONS: self.skip}

    async def skip(self, request: store_pb2.SkipRevisionsRequest, context: Context) -> rpc_pb2.StatusResponse:
        """Jump past `request.revision_min`. Leases stay as they are, and a repetition does no harm.

        Raises:
            InvalidArgument: the revision is too high.
            FailedPrecondition: the clock of this member is wrong.
        """
        if request.revision_min > REVISION_MAX:
            raise InvalidArgument(f"raftkv: revision {request.revision_min}; allowed: up to {REVISION_MAX}")
        # `JumpOptions` has the options of a jump. By default, a jump also ends all leases.
        jump = JumpOptions(keeps_leases=True).jump(revision_min=request.revision_min)
        jump.source = request.source
        jump.revision_by_clock = revision_by_clock(wall_clock_ms())
        if not jump.revision_by_clock:
            raise FailedPrecondition(f"raftkv: {WRONG_CLOCK} on {self._node.name_of(self._node.raft.node_id)}")
        response: rpc_pb2.StatusResponse = await submit_command(self._node, store_pb2.Command(jump=jump), context)
        return response
