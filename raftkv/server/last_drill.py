"""Reads the result of the last drill (a failover test with `raftkv drill`) from this node's store."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raftkv.diagnosis.drill_result import KEY, DrillResult, parse_result
from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb import rpc_pb2
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import StateMachine

WAIT_S: Final = 0.2
"""Time limit for reading the last drill, so that a hanging state machine does not delay the caller."""


class LastDrill:
    """The result of the last drill, which is read again only after the store has changed."""

    def __init__(self, node: Node, machine: StateMachine) -> None:
        self._node = node
        self._machine = machine
        self._revision = 0
        self._result: DrillResult | None = None

    async def poll(self) -> DrillResult | None:
        """Return the result of the last drill; the last known result if the state machine is busy."""
        if (revision := self._machine.revision) != self._revision:
            with suppress(RequestError):
                value = await self._node.read_local(_read, timeout_s=WAIT_S)
                self._revision, self._result = revision, parse_result(value)
        return self._result


def _read(machine: StateMachine) -> bytes:
    """Read the result on the state machine's thread. No client has sent this read, so the metrics do not count it."""
    found = machine.range(rpc_pb2.RangeRequest(key=KEY), THE_NODE).kvs
    machine.operation_counts.ranges -= 1
    return found[0].value if found else b""
