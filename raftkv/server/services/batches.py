"""raftkv's own gRPC service, which processes batches of operations from many callers, and opens client sessions.

The writes of a batch enter the log together. The reads of a batch share one ReadIndex round and
a size limit. The operations of a batch run concurrently, as if different callers had sent them. A caller that needs a
certain order must wait for each response before it sends the next operation.

A batch has one response. It therefore does not pause after a large page, as a unary call does: that would delay its
other callers, too. Nor does it wait for memory: the client repeats a read that has
found none as a unary call, as it does if the responses are too large together.

A *session* is the cluster's record of a client's writes, by which it recognizes a retry. A *plain* put has a key, a
value and at most a lease. A *job* is one step on the state machine's thread.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any

from raftkv import wire
from raftkv.errors import (
    BATCH_ANSWERS_TOO_LARGE,
    NO_LEADER,
    REQUEST_TOO_LARGE,
    STOPPED,
    TOO_MANY_OPERATIONS,
    InvalidArgument,
    Outcome,
    RequestError,
    ResourceExhausted,
    Unavailable,
    as_result,
)
from raftkv.net.listeners.rpc import parsed
from raftkv.node import Node
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.proposals import PROPOSAL_COMMANDS_MAX
from raftkv.node.requests.reads import Read
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.encode_responses import answer_head, put_answers
from raftkv.pb.fast_parse import batch_field_count, plain_key
from raftkv.server.audit import AuditLog
from raftkv.server.calls import validation
from raftkv.server.calls.context import Context
from raftkv.server.calls.counts import CallCounts
from raftkv.server.calls.dispatch import Serve
from raftkv.server.calls.long_reads import LongReadLimit, Slot
from raftkv.server.calls.ranges import SHORT_GETS_MAX, SHORT_RANGE_WEIGHT, RangeReading, catch_up
from raftkv.server.calls.responses import header, header_bytes, submit_command
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.state.auth import Caller
from raftkv.state.lease.validate import granted_ttl_s
from raftkv.state.machine import StateMachine
from raftkv.state.machine.plain_puts import PutResponses
from raftkv.state.mvcc import validate
from raftkv.state.mvcc.responses import LARGE_BYTES, LargeResponse
from raftkv.state.mvcc.work_limit import WorkLimit
from raftkv.system.memory_budget import SMALL_BYTES, Reservation, Use

TOO_MANY_COMMANDS = f"raftkv: too many commands in one batch: more than {PROPOSAL_COMMANDS_MAX}"
UNCOUNTED_BYTES = 1280 << 10
FIELDS_MAX = 1 << 16
"""A larger batch is counted before it is parsed, because a comparison of two bytes takes eighty. raftkv's client sends
only single operations of this size. The fields of the longest valid txn are allowed in addition.
"""
ANSWERS_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total size of the range responses in a batch. Thousands of small requests could each return a megabyte."""
ANSWER_COPIES = 3
"""The response to a short range is copied into a message, and from there into the serialized batch."""
JOB_GETS_MAX = 256
"""Maximum number of gets in one step of the state machine's thread. A long range counts as `JOB_GETS_PER_RANGE`."""
JOB_GETS_PER_RANGE = 64
JOB_BYTES = 1024 * 1024
LONE_BYTES_MAX = 16 * 1024
"""A larger batch takes the general path without being parsed first."""
QUIET_S = 0.05
SEND_AWAY_MAX_S = 0.4
"""`send_away` ends after `QUIET_S` without a batch, or after this time."""

_Writes = dict[int, validation.ValidatedWrite]
"""The writes of a batch, by their positions."""


@dataclass(slots=True)
class _Steps:
    """The positions of a batch's commands, by their next step."""

    reads: list[int] = field(default_factory=list)
    local_reads: list[int] = field(default_factory=list)
    writes: _Writes = field(default_factory=dict)
    waiting_writes: _Writes = field(default_factory=dict)
    """Not accepted yet. They must not delay the other writes."""


class StoreService:
    """Processes batches, and opens sessions. `batch_stream.py` receives the batches, and sends the responses."""

    def __init__(
        self,
        node: Node,
        checks: WriteChecks,
        long_reads: LongReadLimit,
        audit: AuditLog | None = None,
        *,
        counts: CallCounts | None = None,
        min_ttl_s: int = 1,
        revision: Callable[[], int] = lambda: 0,
    ) -> None:
        self._min_ttl_s = min_ttl_s
        self._revision = revision
        self._node = node
        self._audit = audit
        self._counts = counts or CallCounts()
        self._checks = checks
        self._long_reads = long_reads
        self._asked_at = 0.0

    def methods(self) -> dict[str, Serve]:
        return {paths.OPEN_SESSION: self.open_session}

    async def send_away(self) -> None:
        """Wait until no more batches arrive. A stopping node refuses them, so that clients use another node.

        If a stopping node simply closed its connections, callers would not know whether their last batches were
        applied. A refused batch was certainly not applied, so raftkv's client can send it to another node.
        """
        loop = asyncio.get_running_loop()
        began = self._asked_at = loop.time()
        while (left_s := min(self._asked_at + QUIET_S, began + SEND_AWAY_MAX_S) - loop.time()) > 0:  # noqa: ASYNC110 - the loop waits for time to pass
            await asyncio.sleep(left_s)

    def begin_lone(self, raw: bytes, context: Context, respond: Callable[[list[bytes]], None]) -> Reply | Read | None:
        """Like `batch` without a task, for one plain put or linearizable get. Returns None for all other batches.

        `respond` gets the response, possibly before this call returns.
        """
        node, checks, serving = self._node, self._checks, self._node.serving
        if self._audit is not None or serving.is_stopping or serving.reason:
            return None
        if len(raw) > min(LONE_BYTES_MAX, checks.request_bytes_max):
            return None
        began = time.monotonic()
        try:
            request = _parse(raw, self._checks)
        except RequestError:
            return None
        if len(request.commands) != 1:
            return None

        def complete(answers: Sequence[Any] | RequestError) -> None:
            answers = [answers] if isinstance(answers, RequestError) else answers
            if type(answers) is list and type(answers[0]) is bytes and not self._has_room(len(answers[0])):
                answers = [ResourceExhausted(BATCH_ANSWERS_TOO_LARGE)]
            self._counts.add_batch(request.commands, answers, time.monotonic() - began)
            respond(self._response(request, answers))

        caller, timeout_s = context.caller, context.timeout_s
        if (put := validation.check_if_plain(request)) is not None and checks.may_skip(len(raw)):
            return validation.submit_then(
                node, put, complete, caller=caller, timeout_s=timeout_s, connection=context.address
            )
        if type(key := plain_key(request.commands[0].range.SerializeToString())) is bytes:
            return node.read_then(
                lambda machine: machine.gets([key], caller), complete, timeout_s=timeout_s, is_short=True
            )
        return None

    def _has_room(self, response_bytes: int) -> bool:
        return response_bytes <= SMALL_BYTES or self._long_reads.memory.has_room(Use.READS, response_bytes)

    async def batch(self, raw: bytes, context: Context) -> list[bytes]:
        """Process the operations of a batch independently. Returns the pieces of the serialized BatchResponse.

        Raises:
            InvalidArgument: the batch has more than PROPOSAL_COMMANDS_MAX commands, and none was applied. A batch becomes
                one log entry, and applying a larger entry would block every node for too long.
            Unavailable: this node stops or has no leader, and nothing was applied.
        """
        began = time.monotonic()
        try:
            request = _parse(raw, self._checks)
        except RequestError as error:
            self._counts.add(None, error.code, time.monotonic() - began)
            raise
        known: list[Any] = [None] * len(request.commands)
        answers: Sequence[Any] = known
        try:
            self._check_serving(request)
            if self._checks.may_skip(len(raw)) and (puts := validation.check_if_plain(request)) is not None:
                answers = await self._submit(puts, context)
            else:
                with self._long_reads.memory.reservation(Use.READS, context.caller.user) as reservation:
                    await self._execute(request, known, context, reservation)
        except BaseException as error:
            # If the client has disconnected, its writes might be applied nevertheless.
            self._record(request, [error if answer is None else answer for answer in known], context, began)
            raise
        self._record(request, answers, context, began)
        return self._response(request, answers)

    def _response(self, request: store_pb2.BatchRequest, answers: Sequence[Any]) -> list[bytes]:
        """The header has this node's revision, so that the client finds the highest one without reading each answer.

        `timeline` and `origin` tell the client whether the store was restored (`raftkv.net.timelines`).
        """
        branches = self._node.branches
        timeline, origin = (branches[-1].timeline, branches[0].parent) if branches else (0, 0)
        last = _last_fields(timeline, origin)
        return [*_respond(self._node, request, answers, self._checks, self._revision()), last]

    def _check_serving(self, request: store_pb2.BatchRequest) -> None:
        if self._node.serving.is_stopping:
            self._asked_at = asyncio.get_running_loop().time()
            raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)
        # raftkv's client repeats the batch until its deadline, and then knows that nothing was applied.
        if self._node.serving.is_cut_off and not any(command.range.serializable for command in request.commands):
            raise Unavailable(NO_LEADER, outcome=Outcome.NOT_APPLIED)

    def _record(self, request: store_pb2.BatchRequest, answers: Sequence[Any], context: Context, began: float) -> None:
        """Count and audit each command as if it had been a call of its own."""
        self._counts.add_batch(request.commands, answers, time.monotonic() - began)
        if self._audit is not None:
            self._audit.note_commands(request.commands, answers, context)

    async def _execute(
        self, request: store_pb2.BatchRequest, answers: list[Any], context: Context, reservation: Reservation
    ) -> None:
        """Set the answer to each command. `reservation` grows with the responses to reads, and `room` limits their
        total size.
        """
        steps = self._next_steps(request, answers)
        room = WorkLimit(ANSWERS_BYTES_MAX)
        work: list[Coroutine[Any, Any, None]] = []
        if steps.writes:
            work.append(self._write(steps.writes, answers, context))
        if steps.waiting_writes:
            work.append(self._write_later(steps.waiting_writes, answers, context))
        if steps.reads:
            work.append(self._read(request, steps.reads, answers, context, room, reservation, self._node.read))
        if steps.local_reads:
            work.append(self._read_locally(request, steps.local_reads, answers, context, room, reservation))
        if len(work) == 1:
            await work[0]  # Most batches contain only one kind of operation, and need no additional task.
        else:
            await asyncio.gather(*work)

    def _next_steps(self, request: store_pb2.BatchRequest, answers: list[Any]) -> _Steps:
        """Validate the commands and check their space, without waiting. Sets the answers to those that are refused."""
        checks = self._checks
        skips_checks = checks.may_skip(0)
        steps = _Steps()
        for position, command in enumerate(request.commands):
            try:
                operation = command.WhichOneof("operation")
                if operation not in validation.WRITES:
                    validate.check_command(command)  # Only a range passes.
                    checks.check_size(command)
                    (steps.local_reads if command.range.serializable else steps.reads).append(position)
                    continue
                if operation == "lock" and command.lock.grant_ttl:
                    command.lock.grant_ttl = granted_ttl_s(command.lock.grant_ttl, min_s=self._min_ttl_s)
                write = validation.check_command(command, checks)
                (steps.writes if skips_checks or checks.try_check_space(write) else steps.waiting_writes)[position] = (
                    write
                )
            except RequestError as error:
                answers[position] = as_result(error)
        return steps

    async def open_session(self, request: store_pb2.OpenSessionRequest, context: Context) -> Any:
        """Open a client session, in which a write is applied only once, even if the client sends it several times."""
        if self._node.serving.is_stopping:
            raise Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED)
        if self._node.serving.is_cut_off:
            raise Unavailable(NO_LEADER, outcome=Outcome.NOT_APPLIED)
        request.salt = secrets.randbits(64)
        return await submit_command(self._node, store_pb2.Command(open_session=request), context)

    async def _submit(self, writes: validation.ValidatedWrite, context: Context) -> Sequence[Any]:
        """Return the answer to each of the accepted writes."""
        try:
            return await validation.submit(self._node, writes, context, operations=writes.weight)
        except RequestError as error:
            return [as_result(error)] * writes.command_count

    async def _write_later(self, writes: _Writes, answers: list[Any], context: Context) -> None:
        errors = await self._checks.check_space_later(self._node, list(writes.values()), context)
        for position, error in zip(list(writes), errors, strict=True):
            if error is not None:
                answers[position] = error
                del writes[position]
        if writes:
            await self._write(writes, answers, context)

    async def _write(self, writes: _Writes, answers: list[Any], context: Context) -> None:
        """Submit accepted writes. Empties `writes`, so that a waiting batch keeps no further copy of its values."""
        parts = [(list(part), validation.joined(list(part.values()))) for part in _parts(writes)]
        writes.clear()
        if len(parts) == 1:
            await self._write_part(*parts[0], answers, context)
        else:  # One log entry with so many commands would take too long to apply.
            await asyncio.gather(*(self._write_part(*part, answers, context) for part in parts))

    async def _write_part(
        self, positions: list[int], part: validation.ValidatedWrite, answers: list[Any], context: Context
    ) -> None:
        for position, result in zip(positions, await self._submit(part, context), strict=True):
            answers[position] = result

    async def _read_locally(
        self,
        request: store_pb2.BatchRequest,
        positions: list[int],
        answers: list[Any],
        context: Context,
        room: WorkLimit,
        reservation: Reservation,
    ) -> None:
        revision = max(request.commands[position].range.revision for position in positions)
        await catch_up(self._node, revision, context.timeout_s)
        await self._read(request, positions, answers, context, room, reservation, self._node.read_local)

    async def _read(
        self,
        request: store_pb2.BatchRequest,
        positions: list[int],
        answers: list[Any],
        context: Context,
        room: WorkLimit,
        reservation: Reservation,
        read: Any,
    ) -> None:
        """Read the ranges of a batch in groups, and complete each group before the next one starts.

        All long ranges of a batch count as one long read (`LongReadLimit`). Otherwise, many partly processed batches
        could wait for each other forever. Only the first step needs a confirmation by a quorum, because later steps
        read the same state or a newer one.
        """
        with self._long_reads.slot(context.timeout_s) as slot:
            while positions:
                ranges = [request.commands[position].range for position in positions[:JOB_GETS_MAX]]
                try:
                    job = partial(_ranges, requests=ranges, caller=context.caller, room=room)
                    is_short = len(ranges) <= SHORT_GETS_MAX and not any(one.range_end for one in ranges)
                    readings = await read(job, timeout_s=slot.left_s, is_short=is_short)
                except RequestError as error:
                    readings = [as_result(error)] * len(positions)
                readings = self._with_room(readings, reservation)
                for position, reading in zip(positions, readings, strict=False):
                    answers[position] = await self._finish(reading, slot, reservation)
                positions = positions[len(readings) :]
                read = self._node.read_local

    def _with_room(self, readings: list[Any], reservation: Reservation) -> list[Any]:
        """Add the results of one step to `reservation`, and replace the large ones with an error if there is no room."""
        if reservation.try_add(ANSWER_COPIES * sum(one.held_bytes for one in readings if type(one) is RangeReading)):
            return readings
        for place, one in enumerate(readings):
            if type(one) is RangeReading and not reservation.try_add(ANSWER_COPIES * one.held_bytes):
                one.close(self._node)
                readings[place] = ResourceExhausted(BATCH_ANSWERS_TOO_LARGE)
        return readings

    async def _finish(
        self, reading: RangeReading | RequestError, slot: Slot, reservation: Reservation
    ) -> bytes | RequestError:
        if isinstance(reading, RequestError):
            return reading
        try:
            if reading.is_long:
                await reading.read_rest(self._node, slot, reservation)
            if not self._has_room(reading.size):  # For the copy that joins its parts.
                return ResourceExhausted(BATCH_ANSWERS_TOO_LARGE)
            return reading.take()
        except RequestError as error:
            return as_result(error)


@cache
def _last_fields(timeline: int, origin: int) -> bytes:
    return store_pb2.BatchResponse(timeline=timeline, origin=origin).SerializeToString()


def _parse(raw: bytes, checks: WriteChecks) -> store_pb2.BatchRequest:
    if len(raw) > UNCOUNTED_BYTES:
        fields_max = FIELDS_MAX + checks.txn_fields_max
        if batch_field_count(raw, fields_max) > fields_max:
            raise InvalidArgument(TOO_MANY_OPERATIONS)
    return parsed(_not_too_many, raw)


def _not_too_many(raw: bytes) -> store_pb2.BatchRequest:
    """Parse a batch, and check its number of commands. The size limit is not enough, as a command can be two bytes."""
    request = store_pb2.BatchRequest.FromString(raw)
    if len(request.commands) > PROPOSAL_COMMANDS_MAX:
        raise InvalidArgument(TOO_MANY_COMMANDS)
    return request


def _parts(writes: _Writes) -> list[_Writes]:
    """Divide the writes of a batch into parts that take about as long as PROPOSAL_COMMANDS_MAX plain puts."""
    parts: list[_Writes] = [{}]
    total = 0
    for position, write in writes.items():
        if total and total + write.weight > PROPOSAL_COMMANDS_MAX:
            parts.append({})
            total = 0
        parts[-1][position] = write
        total += write.weight
    return parts


def _ranges(machine: StateMachine, requests: list[rpc_pb2.RangeRequest], caller: Caller, room: WorkLimit) -> list[Any]:
    """Read the next range of a batch, and more if they are cheap, on the state machine's thread. Of a long range, only
    the first part is read. The result for a range that cannot be read is a RequestError.
    """
    results: list[Any] = []
    gets = size = 0
    for request in requests:
        if gets >= JOB_GETS_MAX or size >= JOB_BYTES:
            break
        range_weight = JOB_GETS_PER_RANGE
        try:
            reading = RangeReading(machine, request, caller, room)
            size += reading.size
            results.append(reading)
            if reading.is_one_slice:
                range_weight = SHORT_RANGE_WEIGHT
        except RequestError as error:
            results.append(as_result(error))
        gets += range_weight if request.range_end else 1
    return results


def _respond(
    node: Node, request: store_pb2.BatchRequest, answers: Sequence[Any], checks: WriteChecks, revision: int
) -> list[bytes]:
    """Return the pieces of a serialized BatchResponse. Only the batch has a full header; the header of each answer has
    just the revision. Large answers become separate pieces and are not copied, which works because protobuf merges
    concatenated messages.
    """
    if type(answers) is PutResponses:
        return [header_bytes(node, revision), put_answers(answers.revisions)]
    pieces: list[bytes] = []
    response = store_pb2.BatchResponse(header=header(node, revision))
    for command, answer in zip(request.commands, answers, strict=True):
        if isinstance(answer, LargeResponse) or (isinstance(answer, bytes) and len(answer) >= LARGE_BYTES):
            parts = [answer] if isinstance(answer, bytes) else answer.parts
            head = answer_head(command.WhichOneof("operation"), sum(map(len, parts)))
            pieces += [response.SerializeToString(), head, *parts]
            response = store_pb2.BatchResponse()
            continue
        slot = response.answers.add()
        # Most responses are of type PutResponse, and comparing types is faster than comparing names.
        if isinstance(answer, rpc_pb2.PutResponse):
            slot.put.CopyFrom(answer)
        elif isinstance(answer, RequestError):
            slot.failure.CopyFrom(wire.encode_error(answer))
            exceeded = {REQUEST_TOO_LARGE: checks.request_bytes_max, TOO_MANY_OPERATIONS: checks.txn_ops_max}
            slot.failure.limit = exceeded.get(answer.message, 0)
        elif isinstance(answer, bytes):
            slot.range.MergeFromString(answer)
        else:
            getattr(slot, command.WhichOneof("operation")).MergeFrom(answer)
    return [*pieces, response.SerializeToString()]
