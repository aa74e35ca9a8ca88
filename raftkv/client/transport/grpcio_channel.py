"""Calls on the grpcio channels that a program has passed to `connect`. Only this module of the client imports grpcio.

    GrpcioChannels ─connect─► GrpcioChannel ─► GrpcioCall ─► _AsyncioStream ───────────────► grpc.aio.Channel
                                                         └─► _BlockingStream ─► a thread ─► grpc.Channel

The program owns its channels, and grpcio connects and reconnects them. "Connected" therefore means that a health check
has had an answer, and closing only cancels the client's calls. A blocking channel is never used on the event loop,
because its interceptors may block.

`interface.py` documents the methods of `GrpcChannel` and `GrpcCall`, such as `ask`, `has_room` and `keep`.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import queue
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

import grpc
import grpc.aio

from raftkv.client.cancelling import is_cancelled
from raftkv.client.transport.channel import CLOSE_S
from raftkv.client.transport.interface import HEALTH_CHECK, NO_SIGN_OF_LIFE, Metadata
from raftkv.errors import Code, ConfigError
from raftkv.net.grpc_messages import ADVICE_KEY, OUTCOME_KEY
from raftkv.net.grpc_status import CallEnded, End, NotConnected
from raftkv.system.daemon_call import fill

T = TypeVar("T")

_HEALTH_CHECK_S: Final = 10.0
_NEVER_SENT: Final = "failed to connect to all addresses"
"""Beginning of the text with which grpcio fails a call that has found no connection."""
_ALLOWED: Final = "allowed: a grpcio channel, a list of them, or a dict of them by name"


class GrpcioChannels:
    """A program's channels. Their names take the place of endpoints.

    Raises:
        ConfigError: `given` is not what `connect` accepts as `channels`.
    """

    def __init__(self, given: object, *, for_asyncio: bool) -> None:
        if isinstance(given, Mapping):
            self._by_name = dict(given)
        else:
            several = given if isinstance(given, list | tuple) else [given]
            self._by_name = {f"channel {number}": channel for number, channel in enumerate(several, 1)}
        if not self._by_name:
            raise ConfigError(f"channels is empty; {_ALLOWED}")
        for name, channel in self._by_name.items():
            if not isinstance(name, str):
                raise ConfigError(f"the name of a channel must be a string, not {type(name).__name__}")
            if not isinstance(channel, grpc.Channel | grpc.aio.Channel):
                raise ConfigError(f"{name} is of type {type(channel).__name__}; {_ALLOWED}")
            if isinstance(channel, grpc.aio.Channel) and not for_asyncio:
                raise ConfigError(f"{name} belongs to an event loop; pass it to raftkv.aio.connect")
        self.names: tuple[str, ...] = tuple(self._by_name)

    async def connect(self, name: str) -> GrpcioChannel:
        """Wait until a server answers on this channel. A refusal is an answer too, as from a proxy that does not route
        health checks.

        Raises:
            NotConnected: no server answers.
        """
        channel = GrpcioChannel(self._by_name[name])
        try:
            await channel.ask(HEALTH_CHECK, b"", _HEALTH_CHECK_S)
        except CallEnded as error:
            if not channel.is_open or error.end.code is Code.DEADLINE_EXCEEDED:
                raise NotConnected(str(error)) from None
        return channel

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client on grpcio channels cannot be pickled; connect again in the other process")


class GrpcioChannel:
    """A `GrpcChannel` on a channel of grpcio."""

    def __init__(self, channel: grpc.Channel | grpc.aio.Channel) -> None:
        self.answered_at = 0.0
        self.is_open = True
        self.calls: set[GrpcioCall] = set()
        self._channel = channel

    @property
    def round_trip_s(self) -> float:
        return 0.0  # grpcio hides its sockets.

    @property
    def is_gone(self) -> bool:
        return not self.is_open and not self.calls

    @property
    def has_room(self) -> bool:
        return self.is_open  # grpcio queues the calls that exceed the server's limit.

    def keep(self, *, is_kept: bool) -> None:
        """Do nothing, because the program has set the pings of its channel."""

    def call_at_end(self, function: Callable[[], None]) -> None:
        """Do nothing, because grpcio reports no such event."""

    def begin(self, path: str, *, metadata: Metadata = ()) -> GrpcioCall:
        if isinstance(self._channel, grpc.aio.Channel):
            return GrpcioCall(self, _AsyncioStream(self._channel, path, metadata))
        return GrpcioCall(self, _BlockingStream(self._channel, path, metadata))

    async def ask(
        self, path: str, message: bytes, timeout: float, *, metadata: Metadata = (), is_stream: bool = False
    ) -> bytes:
        try:
            async with asyncio.timeout(timeout):  # grpcio's deadline does not cover interceptors.
                if is_stream:
                    return await self._ask_stream(path, message, metadata)
                with self.receiving(is_sign_of_life=path not in NO_SIGN_OF_LIFE):
                    return await self._ask_unary(path, message, timeout, metadata)
        except TimeoutError:
            raise CallEnded(End(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")) from None

    async def _ask_unary(self, path: str, message: bytes, timeout: float, metadata: Metadata) -> bytes:
        method: Callable[..., Any] = self._channel.unary_unary(path)
        call = partial(method, message, timeout=timeout, metadata=tuple(metadata))
        if isinstance(self._channel, grpc.aio.Channel):
            return bytes(await call())
        with closing(_Worker()) as worker:  # If the caller is cancelled, the call continues until its deadline.
            return bytes(await worker.run(call))

    async def _ask_stream(self, path: str, message: bytes, metadata: Metadata) -> bytes:
        call = self.begin(path, metadata=metadata)
        try:
            call.send_message(message)
            call.finish()
            answers = []
            while (answer := await call.read()) is not None:
                answers.append(answer)
        finally:
            call.cancel()
        if not answers:
            raise CallEnded(End(Code.INTERNAL, "the server ended the call without an answer"))
        return b"".join(answers)

    @contextmanager
    def receiving(self, *, is_sign_of_life: bool = True) -> Iterator[None]:
        """A context manager for the wait for a response. It converts every failure to `CallEnded`."""
        try:
            yield
        except (Exception, asyncio.CancelledError) as error:
            # When the program closes an asyncio channel, its calls raise CancelledError.
            if isinstance(error, asyncio.CancelledError) and is_cancelled():
                raise
            end = _end_of(error)
            if not _has_status(error) or (end.code is Code.UNAVAILABLE and not end.declared):
                self.is_open = False
            raise CallEnded(end) from error
        if is_sign_of_life:
            self.answered_at = time.monotonic()

    async def close(self) -> None:
        self.is_open = False
        listeners = [call.listener for call in self.calls if call.listener is not None]
        if listeners:  # Let finished streams end in good order, so that traces show no error.
            await asyncio.wait(listeners, timeout=CLOSE_S)
        for call in list(self.calls):
            call.cancel()
        if listeners:
            await asyncio.wait(listeners)


class GrpcioCall:
    """A `GrpcCall` on a channel of grpcio."""

    def __init__(self, channel: GrpcioChannel, stream: _AsyncioStream | _BlockingStream) -> None:
        self.listener: asyncio.Task[None] | None = None
        self._channel = channel
        self._stream = stream
        self._end: End | None = None
        self._on_end: Callable[[End], None] | None = None
        channel.calls.add(self)

    @property
    def has_room(self) -> bool:
        return self._stream.outbox.empty()

    def listen(
        self, on_message: Callable[[bytes], None], on_end: Callable[[End], None], on_room: Callable[[], None]
    ) -> None:
        async def deliver() -> None:
            with suppress(CallEnded):  # `on_end` has reported it.
                while (message := await self.read()) is not None:
                    on_message(message)

        self._on_end, self._stream.on_room = on_end, on_room
        self.listener = asyncio.create_task(deliver())

    async def read(self) -> bytes | None:
        if self._end is None:
            try:
                with self._channel.receiving():
                    message = await self._stream.receive()
            except CallEnded as error:
                self._finish_with(error.end)
                raise
            except asyncio.CancelledError:
                self.cancel()
                raise
            if message is None:
                self._finish_with(End(Code.OK))
            return message
        if self._end.code is not Code.OK:
            raise CallEnded(self._end)
        return None

    def send_message(self, message: bytes) -> None:
        if self._end is None:
            self._stream.outbox.put_nowait(message)

    def finish(self) -> None:
        self._stream.outbox.put_nowait(None)

    def cancel(self) -> None:
        self._finish_with(End(Code.CANCELLED, "the client cancelled the call"))

    def _finish_with(self, end: End) -> None:
        if self._end is not None:
            return
        self._end = end
        self._channel.calls.discard(self)
        self._stream.close()
        self.finish()  # grpcio's task or thread still waits for the next request.
        if self.listener is not None and self.listener is not asyncio.current_task():
            self.listener.cancel()
        if self._on_end is not None:
            self._on_end(end)


class _AsyncioStream:
    """A stream-stream call on an asyncio channel. It begins with the first `receive`.

    Attributes:
        outbox: requests that grpcio has not taken yet, and None after the last. Batches wait for `has_room`; other
            calls add one small message per action of the program.
        on_room: called on the event loop after grpcio has taken a request.
    """

    def __init__(self, channel: grpc.aio.Channel, path: str, metadata: Metadata) -> None:
        self.outbox: asyncio.Queue[bytes | None] = asyncio.Queue()
        self.on_room: Callable[[], None] = lambda: None
        self._channel: Any = channel
        self._path, self._metadata = path, tuple(metadata)
        self._call: Any = None

    async def _requests(self) -> AsyncIterator[bytes]:
        while (message := await self.outbox.get()) is not None:
            asyncio.get_running_loop().call_soon(self.on_room)
            yield message

    async def receive(self) -> bytes | None:
        if self._call is None:
            self._call = self._channel.stream_stream(self._path)(self._requests(), metadata=self._metadata)
            self._responses: AsyncIterator[bytes] = aiter(self._call)
        return await anext(self._responses, None)

    def close(self) -> None:
        if self._call is not None:
            self._call.cancel()


class _BlockingStream:
    """Like `_AsyncioStream`, but on a blocking channel."""

    def __init__(self, channel: grpc.Channel, path: str, metadata: Metadata) -> None:
        self.outbox: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self.on_room: Callable[[], None] = lambda: None
        self._channel: Any = channel
        self._path, self._metadata = path, tuple(metadata)
        self._call: Any = None
        self._loop = asyncio.get_running_loop()
        self._worker = _Worker()
        self._is_closed = False

    def _requests(self) -> Iterator[bytes]:
        while (message := self.outbox.get()) is not None:
            with suppress(RuntimeError):  # The event loop has ended.
                self._loop.call_soon_threadsafe(self.on_room)
            yield message

    async def receive(self) -> bytes | None:
        return await self._worker.run(self._next)

    def _next(self) -> bytes | None:
        if self._call is None:
            self._call = self._channel.stream_stream(self._path)(self._requests(), metadata=self._metadata)
            if self._is_closed:  # While an interceptor ran.
                self._cancel()
        return next(self._call, None)

    def close(self) -> None:
        self._is_closed = True
        self._cancel()
        self._worker.close()

    def _cancel(self) -> None:
        # Some interceptors return a plain generator. Their call ends when it is garbage-collected.
        if hasattr(self._call, "cancel"):
            self._call.cancel()


class _Worker:
    """A daemon thread that runs blocking functions in order, and starts on first use. A `ThreadPoolExecutor` would not
    work: Python waits for its threads at exit, and so would wait forever for an open stream.
    """

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, name="raftkv-grpcio", daemon=True)

    def run(self, function: Callable[[], T]) -> asyncio.Future[T]:
        future: concurrent.futures.Future[T] = concurrent.futures.Future()

        def job() -> None:
            if future.set_running_or_notify_cancel():
                fill(future, function)  # Calls it, and stores its result or exception.

        if self._thread.ident is None:
            self._thread.start()
        self._jobs.put(job)
        return asyncio.wrap_future(future)

    def close(self) -> None:
        self._jobs.put(None)

    def _work(self) -> None:
        for job in iter(self._jobs.get, None):
            job()


def _has_status(error: BaseException) -> bool:
    return isinstance(error, grpc.RpcError) and isinstance(error, grpc.Call | grpc.aio.AioRpcError)


def _end_of(error: Any) -> End:
    """Interpret an exception of grpcio or of an interceptor."""
    if not _has_status(error):
        # It might have been raised after the request was sent, so the outcome is unknown.
        what = "was closed" if isinstance(error, asyncio.CancelledError) else f"raised {error!r}"
        return End(Code.UNAVAILABLE, f"the grpcio channel {what}")
    code, message = Code(error.code().value[0]), error.details() or ""
    trailers = dict(iter(error.trailing_metadata() or ()))
    # An error with trailers comes from a server, so the call was sent even if the text says otherwise.
    was_refused = code is Code.UNAVAILABLE and message.startswith(_NEVER_SENT) and not trailers
    # raftkv's servers declare the outcome of a write, and give advice on the error, in trailers.
    declared, advice = trailers.get(OUTCOME_KEY.decode(), ""), trailers.get(ADVICE_KEY.decode(), "")
    return End(code, message, declared, was_refused, advice)
