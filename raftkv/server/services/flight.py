"""The Flight service returns this node's flight record, a list of events from which `raftkv why` explains failovers.

It works even if the cluster has no leader, or the node's disk does not work.
"""

from __future__ import annotations

import time

from raftkv.node import Node
from raftkv.pb import flight_pb2, paths
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.responses import header

BYTES_DEFAULT = 1024 * 1024
BYTES_MAX = 2 * 1024 * 1024
"""Maximum size of the flight record in a response. It equals the size that a node keeps, and leaves the whole response
below 4 MiB, the default limit of gRPC clients.
"""


class FlightService:
    def __init__(self, node: Node, name: str) -> None:
        self._node = node
        self._name = name

    def methods(self) -> dict[str, Serve]:
        return {paths.FLIGHT_RECORD: self.record}

    async def record(self, request: flight_pb2.RecordRequest, _context: Context) -> flight_pb2.RecordResponse:
        lines, is_cut = self._node.flight.lines(min(request.bytes_max or BYTES_DEFAULT, BYTES_MAX))
        return flight_pb2.RecordResponse(
            header=header(self._node, 0),
            name=self._name,
            clock=time.time(),
            lines=lines,
            is_cut=is_cut,
            members=self._node.members,
        )
