"""Answers the short reads of one gRPC method.

A call goes to the node at once. A round of ReadIndex is a group already, so later calls only join a read that still
waits for its round. They must not join afterwards: the round has to begin after each of its calls has arrived.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.errors import RequestError
from raftkv.net.listeners.call import Response
from raftkv.net.listeners.rpc import MethodCounts, PendingCall
from raftkv.node import Node
from raftkv.node.requests.reads import Read
from raftkv.pb.fast_parse import LocalKey
from raftkv.server.calls.call_groups import CALLS_MAX, GRAIN_S, ReadAll, answer_all
from raftkv.server.calls.responses import header_bytes
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.responses import LARGE_BYTES

_Key = tuple[Caller, int, bool]
"""Calls share a read if they have the same caller and nearly the same deadline, and are all serializable or none."""


class ReadCalls:
    """The calls of one method that wait for the state.

    Args:
        short_max: the event loop itself answers up to this many different requests.
        timeout_s: returns the timeout, in seconds, of a call with a given deadline.
    """

    def __init__(
        self,
        node: Node,
        read_all: ReadAll,
        counts: MethodCounts,
        *,
        short_max: int,
        timeout_s: Callable[[float | None], float],
    ) -> None:
        self.node = node
        self.read_all = read_all
        self.counts = counts
        self.short_max = short_max
        self.loop = asyncio.get_running_loop()
        self.newest: dict[_Key, _SharedRead] = {}
        self._timeout_s = timeout_s

    def add(self, request: Any, call: PendingCall, caller: Caller) -> None:
        self.counts.started += 1
        self.counts.received += 1
        now, is_local = self.loop.time(), type(request) is LocalKey
        # Calls without a deadline have equal timeouts, so their arrival stands for it.
        key = (caller, int((call.deadline or -now) / GRAIN_S), is_local)
        if (shared := self.newest.get(key)) is not None and shared.join(request, call):
            return
        shared = self.newest[key] = _SharedRead(self, key, now, self._timeout_s(call.deadline))
        shared.join(request, call)
        if is_local or len(self.node.raft.membership.voters) == 1:  # No round would collect further calls.
            self.loop.call_soon(shared.begin, is_local)
        else:
            shared.begin(is_local)


class _SharedRead:
    """One read of the node, and the calls that it answers."""

    __slots__ = ("_began", "_calls", "_different", "_key", "_method", "_read", "_requests", "_timeout_s")

    def __init__(self, method: ReadCalls, key: _Key, began: float, timeout_s: float) -> None:
        self._method = method
        self._key = key
        self._began = began
        self._timeout_s = timeout_s
        self._requests: list[Any] = []
        self._calls: list[PendingCall] = []
        self._different: set[object] = set()
        """Plain gets of the same key cost one lookup."""
        self._read: Read | None = None

    def join(self, request: Any, call: PendingCall) -> bool:
        read = self._read
        if (read is not None and not read.awaits_round) or len(self._calls) >= CALLS_MAX:
            return False
        self._requests.append(request)
        self._calls.append(call)
        self._different.add(request if isinstance(request, bytes) else len(self._calls))
        if read is not None and len(self._different) > self._method.short_max:
            read.is_short = False
        return True

    def begin(self, is_local: bool) -> None:
        is_short = len(self._different) <= self._method.short_max
        read = self._method.node.read_then(
            self._run, self._complete, timeout_s=self._timeout_s, is_short=is_short, is_local=is_local
        )
        if self._calls:  # If they are answered already, this reference would be a lasting cycle.
            self._read = read

    def _run(self, machine: StateMachine) -> tuple[int, Sequence[bytes | RequestError]]:
        return machine.revision, self._method.read_all(machine, self._requests, self._key[0])

    def _complete(self, found: tuple[int, Sequence[bytes | RequestError]] | RequestError) -> None:
        method, calls, self._read = self._method, self._calls, None
        if method.newest.get(self._key) is self:
            del method.newest[self._key]
        responses: list[Response | RequestError] = []
        if isinstance(found, RequestError):
            responses += [found] * len(calls)
        else:
            end = header_bytes(method.node, found[0])
            for one in found[1]:
                responses.append(one if type(one) is not bytes else one + end if len(one) < LARGE_BYTES else [one, end])
        count = len(responses)
        self._calls, self._requests = calls[count:], self._requests[count:]
        answer_all(calls[:count], responses, method.counts, method.loop.time() - self._began)
        if self._calls:  # The responses are large. The quorum's confirmation is valid for the others, too.
            method.node.read_then(self._run, self._complete, timeout_s=self._timeout_s, is_local=True)
