"""Many new connections or streams are spread over iterations of the event loop, and idle ones delay nobody.

A *turn* is one iteration, and a *step* is a piece of work, such as a part of a TLS handshake, that waits for one.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, suppress
from datetime import timedelta

import pytest

from raftkv.net.certificates import make_self_signed
from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import frames
from raftkv.net.http2.hpack import encode
from raftkv.net.listeners import time_per_iteration, tls_server
from raftkv.net.listeners.grpc_call import NEW_STREAM_S
from raftkv.net.listeners.http2_protocol import FEW_NEW_CALLS, Http2Protocol
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.net.listeners.time_per_iteration import ITERATION_S, TimePerIteration
from raftkv.net.listeners.tls_server import TlsServer
from raftkv.pb.services import methods
from tests.net.listeners.test_http2_protocol import PUT, WATCH, Wire, answer_nothing
from tests.support import PROGRAM_S, eventually

pytestmark = [pytest.mark.long, pytest.mark.each_python]

LOGIN = methods()["etcdserverpb.Auth"]["Authenticate"]
STREAMS_PER_ITERATION = int(ITERATION_S / NEW_STREAM_S) + 1


class Turns:
    """Counts the iterations of the event loop, and the events in each."""

    def __init__(self):
        self.number = 0
        self.events = Counter()
        self._next()

    def _next(self):
        self.number += 1
        self._handle = asyncio.get_running_loop().call_soon(self._next)

    def note(self):
        self.events[self.number] += 1

    def stop(self):
        self._handle.cancel()


@pytest.fixture
async def turns():
    turns = Turns()
    yield turns
    turns.stop()


async def test_a_lone_step_runs_at_once():
    done = []

    TimePerIteration().run(lambda: done.append(1))

    assert done == [1]


async def test_steps_beyond_the_time_of_a_turn_run_in_later_turns_in_order(turns):
    pacer, done = TimePerIteration(), []

    def step(number):
        done.append(number)
        turns.note()
        pacer.charge(ITERATION_S / 2)

    for number in range(9):
        pacer.run(lambda number=number: step(number))
    await pacer.wait()

    assert done == list(range(9))
    assert max(turns.events.values()) <= 2
    await eventually(lambda: not pacer.is_behind)


# Streams


class PausingWire(Wire):
    is_paused = False

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False


def request(method, number, message=b""):
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", method.path.encode()), (b":authority", b"x")]
    head = encode([*fields, (b"content-type", b"application/grpc")])
    body = frames.frame(frames.DATA, frames.END_STREAM, number, framed(message))
    return frames.frame(frames.HEADERS, frames.END_HEADERS, number, head) + body


def connections(count, pacer, note):
    """Open connections of one port. `note` gets the name of each method that starts."""

    async def watch(*_):
        note("watch")

    async def put(*_):
        note("put")
        return b""

    rpcs = {
        WATCH.path: Rpc(method=WATCH, counts=MethodCounts(), streaming=watch, goes_first=True),
        PUT.path: Rpc(method=PUT, counts=MethodCounts(), unary=put),
        LOGIN.path: Rpc(method=LOGIN, counts=MethodCounts(), unary=put, is_paced=True),
    }
    opened = {
        Http2Protocol(rpcs, answer_nothing, message_bytes_max=20_000, pacer=pacer): PausingWire() for _ in range(count)
    }
    for protocol, wire in opened.items():
        protocol.connection_made(wire)
        protocol.data_received(frames.PREFACE + frames.settings({}))
    return opened


@pytest.mark.parametrize(
    ("method", "most"), [(WATCH, STREAMS_PER_ITERATION), (LOGIN, STREAMS_PER_ITERATION), (PUT, 200)]
)
async def test_new_streams_and_logins_are_spread_over_turns_but_puts_are_not(turns, method, most):
    for protocol in connections(200, TimePerIteration(), lambda _: turns.note()):
        protocol.data_received(request(method, 1))

    await eventually(lambda: turns.events.total() == 200)

    assert max(turns.events.values()) == most


@pytest.mark.parametrize("size", [0, 10_000])
async def test_a_single_call_does_not_wait_for_connections_that_open_many_streams(size):
    pacer, started = TimePerIteration(), []
    *heavy, light = connections(6, pacer, started.append)
    pacer.charge(ITERATION_S)

    for protocol in heavy:
        protocol.data_received(b"".join(request(WATCH, number) for number in range(1, 200, 2)))
    light.data_received(request(PUT, 1, bytes(size)))

    await eventually(lambda: len(started) == 501)
    assert started.index("put") <= 100


@pytest.mark.parametrize(("count", "first"), [(FEW_NEW_CALLS, "watch"), (FEW_NEW_CALLS + 1, "put")])
async def test_a_connection_keeps_its_place_unless_it_begins_many_calls(count, first):
    pacer, started = TimePerIteration(), []
    earlier, later = connections(2, pacer, started.append)
    pacer.charge(ITERATION_S)

    earlier.data_received(b"".join(request(WATCH, 2 * at + 1) for at in range(count)))
    later.data_received(request(PUT, 1))

    await eventually(lambda: len(started) == count + 1)
    assert started[0] == first


async def test_a_value_that_looks_like_many_calls_is_put_once():
    pacer, started = TimePerIteration(), []
    (protocol,) = connections(1, pacer, started.append)
    pacer.charge(ITERATION_S)

    protocol.data_received(request(PUT, 1, request(PUT, 3) * 2 * FEW_NEW_CALLS) + request(WATCH, 3))

    await eventually(lambda: "watch" in started)
    assert started.count("put") == 1


async def test_a_large_step_runs_although_small_ones_use_up_every_turn():
    pacer, done = TimePerIteration(), []
    pacer.charge(ITERATION_S)

    for _ in range(9):
        pacer.run(lambda: (done.append("small"), pacer.charge(ITERATION_S)))
    pacer.run(lambda: done.append("large"), is_large=True)
    await pacer.wait()

    assert done[:3] == ["small", "large", "small"]


async def test_a_delayed_connection_keeps_the_order_of_its_requests_and_reads_no_more():
    pacer, started = TimePerIteration(), []
    ((protocol, wire),) = connections(1, pacer, started.append).items()
    pacer.charge(ITERATION_S)

    protocol.data_received(request(WATCH, 1))
    protocol.data_received(request(PUT, 3))

    assert wire.is_paused
    await eventually(lambda: started == ["watch", "put"])
    assert not wire.is_paused


async def test_the_delayed_requests_of_a_lost_connection_are_dropped():
    pacer, started = TimePerIteration(), []
    ((protocol, wire),) = connections(1, pacer, started.append).items()
    pacer.charge(ITERATION_S)

    protocol.data_received(request(WATCH, 1))
    wire.has_gone = True
    protocol.connection_lost(None)
    await pacer.wait()

    assert not started


# Handshakes


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)
        self.transport.close()


@pytest.fixture
def contexts(tmp_path, monkeypatch):
    """TLS contexts of a server and its clients. No handshake times out during a test."""
    monkeypatch.setattr(tls_server, "HANDSHAKE_S", 10 * PROGRAM_S)
    files = tmp_path / "node.pem", tmp_path / "node.key"
    make_self_signed("node", hosts=["127.0.0.1"], valid_for=timedelta(days=1)).write(*files)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(*files)
    return server, ssl.create_default_context(cafile=files[0])


@asynccontextmanager
async def serving(context, make_protocol=Echo):
    bound = socket.create_server(("127.0.0.1", 0))
    server = TlsServer(bound, context, make_protocol, "client")
    try:
        yield bound.getsockname()
    finally:
        server.close()
        await server.end_handshakes(0)
        await asyncio.sleep(0.01)


class Client:
    """A TLS client whose steps the test takes, without an iteration of the event loop between them."""

    def __init__(self, address, context):
        self.socket = socket.create_connection(address)
        self.socket.setblocking(False)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")

    def shake(self):
        """Process what has arrived, and return whether the client's side is complete."""
        with suppress(BlockingIOError):
            self._incoming.write(self.socket.recv(1 << 16))
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def send(self, size=-1):
        self.socket.sendall(self._outgoing.read(size))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()


async def echoed(address, context):
    async with asyncio.timeout(PROGRAM_S):
        reader, writer = await asyncio.open_connection(*address, ssl=context)
        writer.write(b"hello")
        answer = await reader.read()
    writer.transport.abort()
    return answer


async def test_handshakes_that_end_together_are_spread_over_turns(contexts, turns, monkeypatch):
    monkeypatch.setattr(time_per_iteration, "ITERATION_S", 1e-9)
    async with serving(contexts[0], lambda: turns.note() or Echo()) as address:
        with ExitStack() as stack:
            clients = [stack.enter_context(Client(address, contexts[1])) for _ in range(40)]
            for client in clients:
                client.shake()
                client.send()
            await eventually(lambda: all(client.shake() for client in clients))

            for client in clients:
                client.send()
            await eventually(lambda: turns.events.total() == 40)

    assert max(turns.events.values()) == 1


@pytest.mark.parametrize("sent_bytes", [0, 1, -1], ids=["nothing", "one byte", "a whole hello"])
async def test_stalled_handshakes_keep_no_client_out(contexts, sent_bytes):
    async with serving(contexts[0]) as address:
        with ExitStack() as stack:
            for _ in range(200):
                client = stack.enter_context(Client(address, contexts[1]))
                client.shake()
                client.send(sent_bytes)

            assert await echoed(address, contexts[1]) == b"hello"


async def test_a_client_that_has_left_the_queue_costs_no_handshake(contexts):
    hellos = []
    contexts[0].sni_callback = lambda *_: hellos.append(1)
    async with serving(contexts[0]) as address:
        for _ in range(20):
            with Client(address, contexts[1]) as client:
                client.shake()
                client.send()

        assert await echoed(address, contexts[1]) == b"hello"

    assert len(hellos) == 1


@pytest.mark.parametrize("piece_bytes", [-1, 7], ids=["at once", "in pieces"])
async def test_a_request_that_is_sent_with_the_end_of_the_handshake_arrives(contexts, piece_bytes):
    received = bytearray()

    class Recorder(Echo):
        def data_received(self, data):
            received.extend(data)
            if len(received) == 100:
                self.transport.abort()

    async with serving(contexts[0], Recorder) as address:
        with Client(address, contexts[1]) as client:
            client.shake()
            client.send()
            await eventually(client.shake)
            client.tls.write(bytes(range(100)))

            async with asyncio.timeout(PROGRAM_S):
                while not received:
                    client.send(piece_bytes)
                    await asyncio.sleep(0)

    assert received == bytes(range(100))
