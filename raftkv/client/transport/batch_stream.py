"""The stream on which a connection sends its numbered batches. The server can answer them in any order.

    call ─► table of expected answers ◄── answers, as they arrive
      └───► unsent, while flow control blocks ═► server

For both client and server, a message on an open stream costs less than half as much time as a separate call. If a batch
times out, its answer is ignored and the stream continues. When the stream ends, all waiting batches fail with the
reason, and those that were not sent count as not applied.

No batch is sent before the server has accepted the stream. Acceptance proves that the server supports batches, so if
the stream ends later, that is always a failure.

A *batch* is raftkv's request with several operations (`transport/__init__.py`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.client.transport.interface import GrpcCall
from raftkv.client.transport.outcomes import CallFailed, Failure, failure_in_answer, failure_of, unreadable
from raftkv.errors import Code, Outcome
from raftkv.net.grpc_status import End
from raftkv.pb import store_pb2

Answer = store_pb2.BatchResponse | Failure
"""The server's answer to a batch, or the reason why there is none."""

_HOLD_MAX_MS: Final = 2**32 - 1
_ENDED: Final = Failure(Code.UNAVAILABLE, "the server closed the call", Outcome.UNKNOWN)
_CLOSED: Final = Failure(Code.CANCELLED, "the client closed the connection", Outcome.UNKNOWN)
_TOO_LATE: Final = Failure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded", Outcome.UNKNOWN)


class BatchStream:
    """Sends batches on one open `Batches` call, which it owns. `address` names the server in errors."""

    def __init__(self, call: GrpcCall, address: str) -> None:
        self._call = call
        self._address = address
        self._loop = asyncio.get_running_loop()
        self._number = 0
        self._awaited: dict[int, tuple[float, Callable[[Answer], None]]] = {}
        """The deadline of each batch without an answer, and the function that gets the answer."""
        self._unsent: dict[int, bytes] = {}
        """Batches that were not sent yet, in order."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._is_open = True
        self._is_taken = False
        """Whether the server has accepted the stream."""
        self._is_retired = False
        call.listen(self._on_response, self._on_end, self._send)

    @property
    def is_open(self) -> bool:
        """Whether the stream can deliver further answers. It never opens again."""
        return self._is_open

    def send(self, batch: bytes, deadline: float, on_answer: Callable[[Answer], None]) -> int:
        """Send an encoded BatchRequest, and return its number. Only call this method while the stream is open.

        Args:
            batch: the encoded request.
            deadline: time by the clock `time.monotonic()` after which an answer is ignored.
            on_answer: function that is called once, with the answer or the reason why there is none.
        """
        assert self._is_open, "a batch for a stream that has ended"
        number = self._number = self._number + 1
        self._awaited[number] = deadline, on_answer
        self._unsent[number] = batch
        self._send()
        if self._timer is None or deadline < self._timer_at:
            self._arm(deadline)
        return number

    async def call(self, batch: bytes, timeout: float) -> store_pb2.BatchResponse:
        """Do the same as `send`, but wait for the answer.

        Raises:
            CallFailed: the server did not answer, or rejected the whole batch.
        """
        awaited: asyncio.Future[Answer] = self._loop.create_future()
        number = self.send(
            batch, time.monotonic() + timeout, lambda answer: None if awaited.done() else awaited.set_result(answer)
        )
        try:
            answer = await awaited
        finally:
            self._forget(number)
        if isinstance(answer, Failure):
            raise CallFailed(answer)
        return answer

    def retire(self) -> None:
        """End the stream after the last of its batches has an answer. Send no further batches on this stream."""
        self._is_retired = True
        if not self._awaited:
            self.close()

    def close(self) -> None:
        """End the stream. All batches without an answer fail with an error. This method can be called several times."""
        has_more = bool(self._awaited)
        self._end(_CLOSED)
        self._call.finish()
        if has_more:
            self._call.cancel()

    def _settle(self, number: int, answer: Answer) -> None:
        """Pass an answer to its caller, if it still waits. A batch that was never sent was not applied."""
        awaited = self._awaited.get(number)
        if awaited is None:
            return
        if isinstance(answer, Failure) and number in self._unsent:
            answer = replace(answer, outcome=Outcome.NOT_APPLIED)
        self._forget(number)
        awaited[1](answer)

    def _forget(self, number: int) -> None:
        self._awaited.pop(number, None)
        self._unsent.pop(number, None)
        if self._is_retired:
            self.retire()

    def _arm(self, deadline: float) -> None:
        """Set the only timer of the stream to the earliest deadline."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = self._loop.call_later(max(0.0, deadline - time.monotonic()), self._expire)

    def _expire(self) -> None:
        """Give up the batches whose deadline has passed."""
        self._timer = None
        now = max(time.monotonic(), self._timer_at)  # Because of rounding, a timer can fire slightly too early.
        for number in [number for number, (deadline, _) in self._awaited.items() if deadline <= now]:
            self._settle(number, _TOO_LATE)
        if self._awaited:
            self._arm(min(deadline for deadline, _ in self._awaited.values()))

    def _send(self) -> None:
        """Send the batches that are waiting, as fast as the server accepts data."""
        while self._unsent and self._is_taken and self._call.has_room and self._is_open:
            number = next(iter(self._unsent))
            batch = self._unsent.pop(number)
            self._call.send_message(numbered(number, batch, self._awaited[number][0]))

    def _on_response(self, raw: bytes) -> None:
        """Process an answer."""
        try:
            landed = store_pb2.NumberedResponse.FromString(raw)
        except DecodeError as error:
            self._end(unreadable(self._address, error))
            self._call.cancel()
            return
        self._settle(landed.number, answer_in(landed, self._address))
        if not self._is_taken:
            self._is_taken = True
            self._send()

    def _on_end(self, end: End) -> None:
        self._end(failure_of_stream(end, is_taken=self._is_taken))

    def _end(self, failure: Failure) -> None:
        if not self._is_open:
            return
        self._is_open = False
        if self._timer is not None:
            self._timer.cancel()
        for number in list(self._awaited):
            # If the server ended the stream with an error, this error does not apply to batches that were never sent.
            # A batch that was never sent may be sent on another stream, unless the server had refused the stream from
            # the beginning.
            is_to_go_on = number in self._unsent and self._is_taken and failure is not _CLOSED
            self._settle(number, replace(failure, code=Code.UNAVAILABLE) if is_to_go_on else failure)
        self._unsent.clear()


def numbered(number: int, batch: bytes, deadline: float) -> bytes:
    """Return the message that carries an encoded batch. `hold_ms` tells the server how long the client will wait."""
    hold_ms = min(max(1, round((deadline - time.monotonic()) * 1000)), _HOLD_MAX_MS)
    return store_pb2.NumberedRequest(number=number, hold_ms=hold_ms, batch=batch).SerializeToString()


def answer_in(landed: store_pb2.NumberedResponse, address: str) -> Answer:
    if landed.HasField("failure"):
        return failure_in_answer(landed.failure)
    try:
        return store_pb2.BatchResponse.FromString(landed.response)
    except DecodeError as error:
        return unreadable(address, error)


def failure_of_stream(end: End, *, is_taken: bool) -> Failure:
    """Return what the end of a stream means for its unanswered batches. `is_taken`: the server had accepted it."""
    failure = _ENDED if end.code is Code.OK else failure_of(end)
    if is_taken and not end.declared:  # No server has stated the outcome.
        # A proxy can end a running stream with a status that would refuse a unary call before it has any effect.
        return replace(failure, outcome=Outcome.UNKNOWN)
    return failure
