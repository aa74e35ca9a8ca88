"""Answers the short reads of one gRPC method.

A *short* read takes one step of the state machine, which answers `LONG` if it needs more. A *local* read is a serializable
one.

A call goes to the node at once. A round of ReadIndex is a group already, so later calls only join a read that still
waits for its round. They must not join afterwards: the round has to begin after each of its calls has arrived.

Nothing tells in advance whether a range is short. One that turns out to be long gets a task, but no second round.
So does a read whose response finds no memory. Its task waits for room, and reads again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.errors import Code, RequestError, as_result
from raftkv.net.listeners.call import Response
from raftkv.net.listeners.rpc import MethodCounts, PendingCall, failed_to_answer
from raftkv.net.listeners.served import ServedStream
from raftkv.node import Node
from raftkv.node.requests.reads import Read
from raftkv.pb import rpc_pb2
from raftkv.pb.fast_parse import LocalKey
from raftkv.server.calls.call_groups import CALLS_MAX, GRAIN_S, ReadAll, ReadLong, ReadRequest, answer_all
from raftkv.server.calls.context import Context
from raftkv.server.calls.ranges import SHORT_RANGE_WEIGHT
from raftkv.server.calls.responses import header_bytes, timeline_header_bytes
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.state.machine.short_reads import LONG, RANGES_MAX
from raftkv.state.mvcc.responses import LARGE_BYTES
from raftkv.system.memory_budget import SMALL_BYTES, MemoryBudget, Use

log = logging.getLogger("raftkv.server")

_Key = tuple[Caller, int, bool, bool]
"""Calls share a read if they have the same caller and nearly the same deadline, and are all serializable or none.

The last field separates serializable ranges, which wait for a long write, from serializable gets, which overtake it.
"""


class ReadCalls:
    """The calls of one method that wait for the state.

    Args:
        short_max: the event loop itself answers up to this many different requests for single keys.
        timeout_s: returns the timeout, in seconds, of a call with a given deadline.
        names_timeline: whether the headers of responses identify the cluster's last restore (`raftkv.net.timelines`).
    """

    def __init__(
        self,
        node: Node,
        read_all: ReadAll,
        counts: MethodCounts,
        *,
        short_max: int,
        timeout_s: Callable[[float | None], float],
        read_long: ReadLong | None = None,
        memory: MemoryBudget | None = None,
        names_timeline: bool = False,
    ) -> None:
        self.header_bytes = timeline_header_bytes if names_timeline else header_bytes
        self.memory = memory or MemoryBudget()
        self.node = node
        self.read_all = read_all
        self.counts = counts
        self.short_max = short_max
        self.loop = asyncio.get_running_loop()
        self.newest: dict[_Key, _SharedRead] = {}
        self.range_count = 0
        """Ranges in all unfinished reads. The event loop takes none beyond `RANGES_MAX`, whoever their callers are."""
        self._timeout_s = timeout_s
        self._read_long = read_long

    def add(self, request: Any, call: PendingCall, caller: Caller) -> bool:
        """Answer a call soon. Returns False if it must run alone."""
        now, is_local, range_count = self.loop.time(), type(request) is LocalKey, 0
        if type(request) is ReadRequest:
            request, is_local, range_count = request
            # A call is `ServedStream` if it is a gRPC stream, and not a request of the JSON gateway.
            if range_count and not isinstance(call, ServedStream):
                return False  # A call in JSON has a task already, which ends a long read if the client leaves.
            self.range_count += range_count
        self.counts.started += 1
        self.counts.received += 1
        # Calls without a deadline have equal timeouts, so their arrival stands for it.
        key = (caller, int((call.deadline or -now) / GRAIN_S), is_local, is_local and range_count > 0)
        if (shared := self.newest.get(key)) is not None and shared.join(request, call, range_count):
            return True
        shared = self.newest[key] = _SharedRead(self, key, now, self._timeout_s(call.deadline))
        shared.join(request, call, range_count)
        if is_local or len(self.node.raft.membership.voters) == 1:  # No round would collect further calls.
            self.loop.call_soon(shared.begin, is_local)
        else:
            shared.begin(is_local)
        return True

    def forget(self, key: _Key, shared: _SharedRead, range_count: int) -> None:
        """Note that a read has had its first step. The apply thread does all others."""
        self.range_count -= range_count
        if self.newest.get(key) is shared:
            del self.newest[key]

    def continue_alone(self, request: Any, call: PendingCall, context: Context, began: float) -> None:
        """Answer a long request in a task. The call owns it, and cancels it if the client leaves."""
        assert isinstance(call, ServedStream), f"{call} cannot own a task"

        def count_cancelled(task: asyncio.Task[None]) -> None:
            if task.cancelled():
                self.counts.handled[Code.CANCELLED] += 1
                self.counts.durations.add(self.loop.time() - began)

        call.task = self.loop.create_task(self._answer_long(request, call, context, began))
        call.task.add_done_callback(count_cancelled)
        if call.is_over:
            call.cancel_task()

    async def _answer_long(self, request: Any, call: PendingCall, context: Context, began: float) -> None:
        assert self._read_long is not None, "this method has no long requests"
        response: Response | RequestError
        try:
            response = await self._read_long(request, context)
        except RequestError as error:
            response = as_result(error)
        except Exception:
            log.exception("a long read failed")
            response = failed_to_answer()
        answer_all([call], [response], self.counts, self.loop.time() - began)


class _SharedRead:
    """One read of the node, and the calls that it answers."""

    __slots__ = (
        "_began",
        "_calls",
        "_different",
        "_is_short",
        "_key",
        "_method",
        "_range_count",
        "_read",
        "_requests",
        "_timeout_s",
    )

    def __init__(self, method: ReadCalls, key: _Key, began: float, timeout_s: float) -> None:
        self._method = method
        self._key = key
        self._began = began
        self._timeout_s = timeout_s
        self._requests: list[Any] = []
        self._calls: list[PendingCall] = []
        self._different: set[object] = set()
        """Gets of the same key without options cost one lookup."""
        self._range_count = 0
        self._is_short = True
        self._read: Read | None = None

    def join(self, request: Any, call: PendingCall, range_count: int) -> bool:
        read = self._read
        if (read is not None and not read.awaits_round) or len(self._calls) >= CALLS_MAX:
            return False
        self._requests.append(request)
        self._calls.append(call)
        if range_count:
            self._range_count += range_count
            _, _, is_local, _ = self._key
            # A short local read runs between the steps of a write, which many ranges would slow down severalfold.
            self._is_short &= not is_local and self._method.range_count <= RANGES_MAX
        else:
            self._different.add(request if isinstance(request, bytes) else len(self._calls))
            self._is_short &= len(self._different) <= self._method.short_max
        if read is not None and not self._is_short:
            read.is_short = False
            read.weight = self._weight()
        return True

    def _weight(self) -> int:
        return 1 if self._is_short else 1 + SHORT_RANGE_WEIGHT * self._range_count

    def begin(self, is_local: bool) -> None:
        read = self._method.node.read_then(
            self._run,
            self._complete,
            timeout_s=self._timeout_s,
            weight=self._weight(),
            is_short=self._is_short,
            is_local=is_local,
        )
        if self._calls:  # If they are answered already, this reference would be a lasting cycle.
            self._read = read

    def _run(self, machine: StateMachine) -> tuple[int, Sequence[bytes | RequestError]]:
        return machine.revision, self._method.read_all(machine, self._requests, self._key[0])

    def _complete(self, found: tuple[int, Sequence[bytes | RequestError]] | RequestError) -> None:
        method, calls, self._read = self._method, self._calls, None
        method.forget(self._key, self, self._range_count)
        self._range_count = 0
        responses: list[Response | RequestError] = []
        if isinstance(found, RequestError):
            responses += [found] * len(calls)
        else:
            end = method.header_bytes(method.node, found[0])
            for one in found[1]:
                if type(one) is bytes and not 0 < len(one) <= SMALL_BYTES:
                    responses += self._without_long(found[1], len(responses), end)
                    break
                responses.append(one + end if type(one) is bytes else one)
        count = len(responses)
        self._calls, self._requests = calls[count:], self._requests[count:]
        answer_all(calls[:count], responses, method.counts, method.loop.time() - self._began)
        if self._calls:  # The responses are large. The quorum's confirmation is valid for the others, too.
            method.node.read_then(self._run, self._complete, timeout_s=self._timeout_s, is_local=True)

    def _without_long(
        self, answers: Sequence[bytes | RequestError], first: int, end: bytes
    ) -> list[Response | RequestError]:
        """From position `first` on, remove the requests that are long or find no memory from this read, and return the
        responses to the others.
        """
        method, caller, size = self._method, self._key[0], 0
        short: list[Response | RequestError] = []
        for answer in answers[first:]:
            place = first + len(short)
            if isinstance(answer, RequestError):
                short.append(answer)
            elif answer != LONG and len(answer) <= SMALL_BYTES:
                short.append(answer + end)
            elif answer != LONG and method.memory.has_room(Use.READS, size + len(answer)):
                size += len(answer)
                short.append(answer + end if len(answer) < LARGE_BYTES else [answer, end])
            elif isinstance(self._calls[place], ServedStream):
                context = Context(caller, self._began + self._timeout_s - method.loop.time())
                request = _as_message(self._requests.pop(place))
                method.continue_alone(request, self._calls.pop(place), context, self._began)
            else:
                short.append(method.memory.reservation(Use.READS, caller.user).refusal(len(answer)))
        return short


def _as_message(request: Any) -> Any:
    """Return a request as a message. A get without options is given by its key alone."""
    return rpc_pb2.RangeRequest(key=bytes(request)) if isinstance(request, bytes) else request
