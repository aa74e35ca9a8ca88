"""Passes bytes to the protocol of a port, whose methods only parse their requests."""

import asyncio
import logging
from contextlib import contextmanager

from raftkv.net.listeners.rpc import MethodCounts, Rpc, parsed
from raftkv.pb.services import methods
from raftkv.server.gateway.routes import api_answer
from raftkv.server.gateway.rpc import Rpcs

MESSAGE_BYTES_MAX = 2048
METHODS = [method for service in methods().values() for method in service.values()]


def _rpc(method):
    async def unary(raw, _call):
        parsed(method.request_type.FromString, raw)
        return b""

    async def many(raw, call):
        await call.write(await unary(raw, call))

    async def streaming(requests, call):
        async for raw in requests:
            await many(raw, call)

    if method.client_streaming:
        return Rpc(method=method, counts=MethodCounts(), streaming=streaming)
    if method.server_streaming:
        return Rpc(method=method, counts=MethodCounts(), many=many)
    return Rpc(method=method, counts=MethodCounts(), unary=unary)


RPCS = {method.path: _rpc(method) for method in METHODS}
GATEWAY = api_answer(Rpcs(RPCS, request_bytes_max=MESSAGE_BYTES_MAX), {})


class Transport(asyncio.Transport):
    """A connection that discards what is written to it."""

    is_closed = False

    def close(self):
        self.is_closed = True

    abort = close

    def is_closing(self):
        return self.is_closed

    def can_write_eof(self):
        return True

    def get_write_buffer_size(self):
        return 0

    def _ignore(self, *_):
        pass

    write = write_eof = pause_reading = resume_reading = _ignore


@contextmanager
def no_logged_bug():
    """Fail if an error is logged, as ports and the event loop do when they catch an unexpected exception."""
    records = []
    handler = logging.Handler(logging.ERROR)
    handler.emit = records.append
    logging.root.addHandler(handler)
    try:
        yield
    finally:
        logging.root.removeHandler(handler)
    assert not records, logging.Formatter().format(records[0])


def serve(make_protocol, pieces):
    """Open a connection, pass the pieces to it, and close it. Fails unless all its tasks end."""

    async def connection():
        protocol, transport = make_protocol(), Transport()
        protocol.connection_made(transport)
        for piece in pieces:
            if not transport.is_closing():
                protocol.data_received(piece)
                await asyncio.sleep(0)
        for _ in range(6):
            await asyncio.sleep(0)
        transport.close()
        protocol.connection_lost(None)
        done, _ = await asyncio.wait([protocol.closed], timeout=30)
        assert done, "a task outlives its connection"

    run(connection())


def run(coroutine):
    loop = asyncio.new_event_loop()
    try:
        with no_logged_bug():
            result = loop.run_until_complete(coroutine)
            loop.run_until_complete(loop.shutdown_asyncgens())
            return result
    finally:
        loop.close()
