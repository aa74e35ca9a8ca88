"""The Drill service makes a node simulate a fault for a limited time. It needs `--enable-drills`.

A *drill* is a failover test with `raftkv drill`. Its faults are noted in `Node.flight`, the node's record of recent
events.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import time
from pathlib import Path

from raftkv.errors import FailedPrecondition, InvalidArgument
from raftkv.node import Node
from raftkv.pb import paths
from raftkv.pb.drill_pb2 import BreakRequest, BreakResponse, Fault, HealRequest, HealResponse
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.drill_faults import DrillFaults
from raftkv.storage.set_aside import set_aside

log = logging.getLogger("raftkv.server")

DURATION_MAX_S = 60.0
VOTERS_MIN = 3
"""Minimum number of voters for a drill that takes away a member's data. Fewer voters could lose their quorum."""
ANSWER_FIRST_S = 0.02
"""Delay before a fault kills or pauses the process, so that the node can answer the request first."""
CONFIRMED_S = 2.0
"""A drill first sends the fault NONE to its members. The real fault needs no quorum if it follows within this time on the
same connection, because the faults at the other members begin an election.
"""


class DrillService:
    """The methods Break and Heal, which affect only this node."""

    def __init__(self, node: Node, faults: DrillFaults, data_dir: Path) -> None:
        self._node = node
        self._data_dir = data_dir
        self._faults = faults
        self._confirmed = ("", 0.0)
        """The connection whose caller a quorum has last confirmed, and until when that counts."""

    def methods(self) -> dict[str, Serve]:
        return {paths.BREAK: self.break_something, paths.HEAL: self.heal}

    async def break_something(self, request: BreakRequest, context: Context) -> BreakResponse:
        """Start to simulate a fault on this node.

        Raises:
            InvalidArgument: the fault is unknown, or its duration is out of range.
            FailedPrecondition: another fault is active, or the cluster would lose its only data.
        """
        await self._authorize(context, is_fault=request.fault != Fault.NONE)
        fault, duration_s = request.fault, request.duration_ms / 1000
        if fault not in Fault.values():
            raise InvalidArgument(f"drill: unknown fault {int(fault)}")
        if fault == Fault.NONE:
            return BreakResponse()
        if not 0 < duration_s <= DURATION_MAX_S:
            raise InvalidArgument(
                f"drill: a fault lasts 1 to {DURATION_MAX_S * 1000:.0f} ms, not {request.duration_ms}"
            )
        if fault == Fault.LOSE_DISK and len(self._node.raft.membership.voters) < VOTERS_MIN:
            raise FailedPrecondition(f"drill: the data can only be lost in a cluster of {VOTERS_MIN} voters or more")
        if (there := self._faults.fault) != Fault.NONE:
            raise FailedPrecondition(
                f"drill: {Fault.Name(there)} is active for another {self._faults.remaining_s:.1f} s; heal it first"
            )
        log.warning("drill: %s, for at most %g s", Fault.Name(fault), duration_s)
        self._node.flight.note("drill", fault=Fault.Name(fault), state="begun")
        self._faults.begin(fault, duration_s)
        loop = asyncio.get_running_loop()
        if fault == Fault.CRASH:
            loop.call_later(ANSWER_FIRST_S, os.kill, os.getpid(), signal.SIGKILL)
        elif fault == Fault.HANG:
            loop.call_later(ANSWER_FIRST_S, self._hang)
        elif fault == Fault.LOSE_DISK:
            loop.call_later(ANSWER_FIRST_S, self._lose_disk)
        return BreakResponse()

    async def _authorize(self, context: Context, *, is_fault: bool) -> None:
        connection, until = self._confirmed
        is_announced = is_fault and connection == context.address and time.monotonic() < until
        if context.authorization is None or is_announced:
            return
        await context.authorization.confirm(timeout_s=context.timeout_s)
        self._confirmed = (context.address, time.monotonic() + CONFIRMED_S)

    async def heal(self, _request: HealRequest, _context: Context) -> HealResponse:
        """End the current fault. This method cannot end a hang, because a hanging node does not respond to requests."""
        healed = self._faults.heal()
        if healed != Fault.NONE:
            log.warning("drill: %s is over", Fault.Name(healed))
            self._node.flight.note("drill", fault=Fault.Name(healed), state="over")
        return HealResponse(healed=healed)

    def _lose_disk(self) -> None:
        """Stop the node, and leave an empty data directory. The old one is renamed and kept, because it might be needed
        if other members fail during the drill.
        """
        try:
            set_aside(self._data_dir, kind="drill", reason="raftkv drill --fault lose-disk")
        finally:
            os.kill(os.getpid(), signal.SIGKILL)

    def _hang(self) -> None:
        """Simulate a process that hangs, by blocking the state machine's thread and the event loop."""
        self._node.run(lambda _: self._faults.wait_while(Fault.HANG))
        time.sleep(self._faults.remaining_s)
