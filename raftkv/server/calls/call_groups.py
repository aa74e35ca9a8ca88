"""Processes short calls of one method together if they arrive together. Reads use `read_calls` instead.

    call ──┐
    call ──┼──► one submission to the log ──► a response to each call
    call ──┘

No call waits for later calls: a group consists of the calls that arrive, on any connection, in one iteration of the
event loop. With grouping, most of the cost of a call is receiving and sending its bytes.

While the node's write queue is *crowded* (writes wait there for longer than usual), connections take turns there, so
each connection's writes form their own group.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar, cast

from google.protobuf.message import Message

from raftkv.errors import Code, RequestError, as_result
from raftkv.immutable import immutable
from raftkv.net.listeners.call import Response
from raftkv.net.listeners.rpc import MethodCounts, PendingCall, failed_to_answer
from raftkv.server.calls.context import Context
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.system.memory_budget import MemoryBudget

log = logging.getLogger("raftkv.server")

CALLS_MAX: Final = 256
"""Maximum number of calls in a group. The state machine's thread does other work between two groups."""
BYTES_MAX: Final = 256 * 1024
"""Maximum total size of the requests in a group, so that no log entry becomes too large."""
GRAIN_S: Final = 0.01
"""Calls of one user can be in the same group if their deadlines differ by less than this time."""

T = TypeVar("T")
_Key = tuple[Caller, int | None, str]
"""Calls in a group have the same caller and nearly the same deadline. The last part is their connection, or `SEVERAL`."""
SEVERAL: Final = "*"
"""Stands for the connection of a group whose calls can come from any connection."""

Answers = Sequence[Response | RequestError | None] | RequestError
Respond = Callable[[Answers], None]
"""Answers the calls of a group, in the order of their requests. A single error answers them all. The calls that get None
stay in the group, for a further call of this function.
"""
_Complete = Sequence[Response | RequestError]
ReadAll = Callable[[StateMachine, Sequence[Any], Caller], Sequence[bytes | RequestError]]
"""Returns the serialized responses to requests that only read; only the first ones if they are large."""
ReadLong = Callable[[Any, Context], Awaitable[Response]]
"""Answers a request from the local state, in as many steps as it takes."""


class ReadRequest(NamedTuple):
    """A request for `GroupHandler.read` that is serializable, or has `range_count` ranges, which might be long."""

    request: Any
    is_local: bool
    range_count: int


@immutable
class RequestGroup(Generic[T]):
    """Requests of one caller that are processed together. `timeout_s` is the timeout of all of them."""

    requests: Sequence[T]
    caller: Caller
    timeout_s: float
    connection: str = SEVERAL
    calls: Sequence[PendingCall] = ()


@immutable(kw_only=True)
class GroupHandler(Generic[T]):
    """The functions that process several requests of one gRPC method together.

    Attributes:
        prepare: converts a request for `execute` or `read`. Returns None if the request must be processed alone, and
            raises RequestError if it is invalid.
        execute: processes the converted requests, and responds to them at once or later.
        read: answers requests from the state. If there is also `execute`, that gets the validated writes.
        read_long: takes over each `ReadRequest` with ranges for which `read` has returned `LONG`: too long for one
            step.
        short_reads_max: see `ReadCalls`.
        prepare_plain: like `prepare`, but takes a serialized request. Returns None if the request must be parsed.
        request_bytes_max: maximum size of a request in a group. A larger request is processed alone.
        writes: whether the requests can be writes of clients, which wait in the node's queue.
        memory: the budget for the large responses of `read`.
        names_timeline: whether the headers of these responses identify the cluster's last restore
            (`responses.timeline_header`).
    """

    prepare: Callable[[Any], T | None]
    execute: Callable[[RequestGroup[T], Respond], None] | None = None
    read: ReadAll | None = None
    read_long: ReadLong | None = None
    short_reads_max: int = 0
    prepare_plain: Callable[[bytes], T | None] | None = None
    request_bytes_max: int = sys.maxsize
    writes: bool = False
    memory: MemoryBudget | None = None
    names_timeline: bool = False


def same_answer(serve: Callable[[Any, Context], Awaitable[Message]], request: Message) -> GroupHandler[bytes]:
    """Return the handler of a method whose request has no fields, so that simultaneous calls share one response."""
    tasks: set[asyncio.Task[None]] = set()

    async def run(together: RequestGroup[bytes], respond: Respond) -> None:
        answers: Sequence[Response | RequestError] | RequestError
        try:
            response = await serve(request, Context(together.caller, together.timeout_s))
            answers = [response.SerializeToString()] * len(together.requests)
        except RequestError as error:
            answers = as_result(error)
        except Exception:
            log.exception("%d calls failed", len(together.requests))
            answers = failed_to_answer()
        respond(answers)

    def begin(together: RequestGroup[bytes], respond: Respond) -> None:
        task = asyncio.get_running_loop().create_task(run(together, respond))
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    return GroupHandler(prepare=lambda _: None, prepare_plain=lambda raw: None if raw else raw, execute=begin)


@dataclass(slots=True)
class _Group(Generic[T]):
    requests: list[T]
    calls: list[PendingCall]
    bytes: int


class CallGroups(Generic[T]):
    """Groups simultaneous calls of one gRPC method, and counts them and their results.

    Args:
        timeout_s: returns the timeout, in seconds, of a call with a given deadline.
        is_crowded: returns whether writes wait in a crowded queue.
    """

    def __init__(
        self,
        handler: GroupHandler[T],
        counts: MethodCounts,
        *,
        timeout_s: Callable[[float | None], float],
        is_crowded: Callable[[], bool] = lambda: False,
    ) -> None:
        assert handler.execute is not None, "a method that only reads"
        self._execute = handler.execute
        self._counts = counts
        self._timeout_s = timeout_s
        self._is_crowded = is_crowded if handler.writes else None
        self._loop = asyncio.get_running_loop()
        self._groups: dict[_Key, _Group[T]] = {}
        self._in_flight = 0
        self._is_lone = False
        """Whether there seems to be only one client: the last group was a single call that overlapped with no other,
        and was not answered at once. If so, a call that arrives while none is in progress is served without grouping.
        """

    def add(self, request: T, size: int, call: PendingCall, caller: Caller) -> None:
        """Add a call to a group, which is processed and answered soon."""
        connection = call.connection_name if self._is_crowded is not None and self._is_crowded() else SEVERAL
        if self._is_lone and not self._in_flight and not self._groups:
            self._serve(_Group([request], [call], size), caller, connection)
            return
        deadline = call.deadline
        key = (caller, None if deadline is None else int(deadline / GRAIN_S), connection)
        group = self._groups.get(key)
        if group is None or len(group.calls) >= CALLS_MAX or group.bytes + size > BYTES_MAX:
            group = self._groups[key] = _Group([request], [call], size)
            self._loop.call_soon(self._serve_waiting, group, key)
            return
        group.requests.append(request)
        group.calls.append(call)
        group.bytes += size

    def _serve_waiting(self, group: _Group[T], key: _Key) -> None:
        if self._groups.get(key) is group:
            del self._groups[key]
        self._serve(group, key[0], key[2])

    def _serve(self, group: _Group[T], caller: Caller, connection: str) -> None:
        count, was_idle = len(group.calls), not self._in_flight
        self._in_flight += 1
        self._counts.started += count
        self._counts.received += count
        together = RequestGroup(
            group.requests, caller, self._timeout_s(group.calls[0].deadline), connection, group.calls
        )
        group.requests = []  # The calls can wait long, and must not keep their parsed requests.
        self._execute(together, partial(self._answer, group, self._loop.time()))
        # Calls that are answered at once never overlap, so they would always look like those of a lone caller.
        self._is_lone = count == 1 and was_idle and self._in_flight > 0

    def _answer(self, group: _Group[T], began: float, answers: Answers) -> None:
        calls = group.calls
        if isinstance(answers, RequestError):
            answers = [answers] * len(calls)
        if None in answers:
            pairs = list(zip(calls, answers, strict=True))
            group.calls = [call for call, answer in pairs if answer is None]
            calls = [call for call, answer in pairs if answer is not None]
            answers = [answer for answer in answers if answer is not None]
        else:
            self._in_flight -= 1
        answer_all(calls, cast(_Complete, answers), self._counts, self._loop.time() - began)


def answer_all(
    calls: Sequence[PendingCall], answers: Sequence[Response | RequestError], counts: MethodCounts, took_s: float
) -> None:
    answered_count, is_alone = 0, len(calls) == 1
    for call, answer in zip(calls, answers, strict=True):
        if isinstance(answer, RequestError):
            call.fail(answer)
            counts.handled[answer.code] += 1
        else:
            call.answer(answer, is_alone=is_alone)
            answered_count += 1
    counts.durations.add(took_s, len(calls))
    if answered_count:
        counts.handled[Code.OK] += answered_count
        counts.sent += answered_count


def refuse(call: PendingCall, error: RequestError, counts: MethodCounts) -> None:
    """Send an error to a call that joins no group."""
    counts.started += 1
    counts.received += 1
    counts.handled[error.code] += 1
    counts.durations.add(0.0)
    call.fail(error)
