"""Counts calls for the metrics.

raftkv's own client sends several commands in one *batch*. Each counts as a call of its etcd method, so that the metrics
do not depend on the client. The counters of gRPC messages stay those of the wire, where a batch is one message.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from raftkv.errors import Code, RequestError
from raftkv.net.listeners.rpc import MethodCounts
from raftkv.pb import paths, store_pb2
from raftkv.state.command_table import CLIENT_COMMANDS
from raftkv.state.machine.plain_puts import PutResponses

WRITE_METHODS: Final = (
    paths.PUT,
    paths.DELETE_RANGE,
    paths.TXN,
    paths.COMPACT,
    paths.LEASE_GRANT,
    paths.LEASE_REVOKE,
    paths.OPEN_SESSION,
)
SERVER_FAILURES: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED, Code.DATA_LOSS)
"""Statuses that the state of the cluster causes, and not the request."""


class CallCounts:
    """The counters of all methods of a node.

    Attributes:
        by_path: the counters of each method.
    """

    def __init__(self) -> None:
        self.by_path: defaultdict[str, MethodCounts] = defaultdict(MethodCounts)

    @property
    def failed_writes(self) -> int:
        """Number of clients' writes that the cluster has refused, or whose outcome is unknown."""
        return sum(self.by_path[path].handled[code] for path in WRITE_METHODS for code in SERVER_FAILURES)

    def add_batch(self, commands: Sequence[store_pb2.Command], answers: Sequence[Any], took_s: float) -> None:
        """Count the commands of a batch. The answer to a failed command is its exception."""
        if type(answers) is PutResponses:
            self.add("put", Code.OK, took_s, len(commands))
            return
        results: dict[tuple[str, Code], int] = {}
        for command, answer in zip(commands, answers, strict=True):
            code = status_of(answer) if isinstance(answer, BaseException) else Code.OK
            result = (command.WhichOneof("operation"), code)
            results[result] = results.get(result, 0) + 1
        for (operation, code), count in results.items():
            self.add(operation, code, took_s, count)

    def add(self, operation: str | None, code: Code, took_s: float, count: int = 1) -> None:
        """Count finished commands. Those without a valid operation count as calls of `Batches`."""
        row = CLIENT_COMMANDS.get(operation or "")
        counts = self.by_path[paths.BATCHES if row is None else row.audited_method]
        counts.started += count
        counts.handled[code] += count
        counts.durations.add(took_s, count)


def status_of(error: BaseException) -> Code:
    """Return a failed call's status: the RequestError's code, CANCELLED if the client ended it, UNKNOWN for a bug."""
    if isinstance(error, RequestError):
        return error.code
    return Code.CANCELLED if isinstance(error, asyncio.CancelledError) else Code.UNKNOWN
