"""Compare raftkv's HTTP/2 server with grpcio's two servers, on a unary method that returns its request.

Each server has a process of its own, and neither parses the messages. raftkv and `grpc.aio` run the same coroutine on
uvloop. One light client calls the servers in turns, so that a change in the host's speed affects all of them.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from statistics import median
from typing import Any, Final

import click
import grpc
import uvloop

from benchmarks.harness.runner import Result, benchmark, option
from raftkv.errors import Code
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.net.grpc_messages import framed, status_of
from raftkv.net.grpc_status import request_headers
from raftkv.net.http2 import Connection, ErrorCode, Limits, Stream
from raftkv.net.http2.hpack import Fields
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.pb.services import methods

SERVERS: Final = ("raftkv", "grpc.aio", "grpc threads")
CALLERS: Final = (1, 64)
"""Calls in progress at a time, on one connection."""
METHOD: Final = methods()["etcdserverpb.KV"]["Put"]
MESSAGE: Final = framed(bytes(256))
THREADS: Final = 4
TIMEOUT_S: Final = 60.0


# Servers --------------------------------------------------------------------------------------------------------------


async def _echo(request: bytes, _call: object) -> bytes:
    return request


def _handlers(echo: Any) -> list[grpc.GenericRpcHandler]:
    handler = grpc.unary_unary_rpc_method_handler(echo)
    return [grpc.method_handlers_generic_handler(METHOD.service, {METHOD.name: handler})]


async def _start(name: str, address: str) -> object:
    """Start a server, which runs as long as the result is kept."""
    if name == "raftkv":
        rpcs = {METHOD.path: Rpc(method=METHOD, counts=MethodCounts(), unary=_echo)}
        listener = Listener([f"http://{address}"], flag="the benchmark", rpcs=rpcs, message_bytes_max=len(MESSAGE))
        listener.bind()
        await listener.open()
        return listener
    if name == "grpc.aio":
        on_loop = grpc.aio.server(handlers=_handlers(_echo))
        on_loop.add_insecure_port(address)
        await on_loop.start()
        return on_loop
    threaded = grpc.server(ThreadPoolExecutor(THREADS), _handlers(lambda request, _context: request))
    threaded.add_insecure_port(address)
    threaded.start()
    return threaded


def _serve(name: str, port: int, pipe: Pipe) -> None:
    """Serve calls, and answer each message on the pipe with the processor time of all threads."""

    async def run() -> None:
        _server = await _start(name, f"127.0.0.1:{port}")
        while await asyncio.to_thread(pipe.recv):
            pipe.send(time.process_time())

    uvloop.run(run())


@dataclass(frozen=True)
class Server:
    """A server in another process."""

    port: int
    pipe: Pipe

    def cpu_s(self) -> float:
        self.pipe.send(True)
        return float(self.pipe.recv())


@contextmanager
def _running(name: str) -> Iterator[Server]:
    (holder,) = hold_ports(1)
    with holder:
        port = port_of(holder)
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=_serve, args=(name, port, theirs))
    process.start()
    theirs.close()
    try:
        yield Server(port, ours)
    finally:
        process.kill()
        process.join()


# Client ---------------------------------------------------------------------------------------------------------------


class _Call(Stream):
    """A call that stops the benchmark unless it gets its request back."""

    body = b""
    status: tuple[int, str] | None = None

    def on_response_headers(self, fields: Fields) -> None:
        self.status = status_of(fields)

    def received(self, piece: bytes, is_last: bool) -> None:
        self.body += piece
        if is_last:
            if self.body != MESSAGE or self.status != (Code.OK, ""):
                raise click.ClickException(f"a call returned {len(self.body)} bytes, with the status {self.status}")
            self.connection.settle(self, ErrorCode.NO_ERROR)

    def lost(self) -> None:
        raise click.ClickException("the server reset a call")


def _call(port: int, *, calls: int, callers: int) -> None:
    """Make calls on a new connection, `callers` at a time."""
    headers = request_headers(f"127.0.0.1:{port}", METHOD.path, is_secure=False)
    outgoing: list[bytes] = []
    http2 = Connection(outgoing.append, None, Limits(), on_done=lambda: None)
    http2.send_preface()
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while calls or http2.streams:
            for _ in range(min(calls, callers - len(http2.streams))):
                calls -= 1
                call = http2.send_request(_Call, headers)
                http2.send(call, MESSAGE)
                http2.end(call, None)
            if outgoing:
                connection.sendall(b"".join(outgoing))
                outgoing.clear()
            if not (data := connection.recv(1 << 16)):
                raise click.ClickException("the server closed the connection")
            http2.receive(data)


# Figures --------------------------------------------------------------------------------------------------------------


def _round(server: Server, *, calls: int, callers: int) -> tuple[float, float]:
    """Return the calls per second, and the server's processor time per call in microseconds."""
    cpu_s, start = server.cpu_s(), time.perf_counter()
    _call(server.port, calls=calls, callers=callers)
    seconds = time.perf_counter() - start
    return calls / seconds, (server.cpu_s() - cpu_s) / calls * 1e6


def _compare(servers: dict[str, Server], *, rounds: int, calls: int, callers: int) -> list[dict[str, Any]]:
    """Return a row of medians for each server. Ratios to raftkv are computed within each round."""
    _warm_up, *found = (
        {name: _round(server, calls=calls, callers=callers) for name, server in servers.items()}
        for _ in range(1 + rounds)
    )
    return [
        {
            "server": name,
            "callers": callers,
            "per_s": median(one[name][0] for one in found),
            "per_s_ratio": median(one[name][0] / one["raftkv"][0] for one in found),
            "cpu_us": median(one[name][1] for one in found),
            "cpu_ratio": median(one[name][1] / one["raftkv"][1] for one in found),
        }
        for name in servers
    ]


def _table(rows: list[dict[str, Any]]) -> str:
    line = "{server:<13}{callers:>8}{per_s:>10,.0f}{per_s_ratio:>7.2f}{cpu_us:>17.1f}{cpu_ratio:>7.1f}"
    return "\n".join(["server        callers   calls/s  ratio  CPU µs per call  ratio", *map(line.format_map, rows)])


@benchmark("http2")
@option("--rounds", type=click.IntRange(1), default=7, help="Rounds after the warm-up.")
@option("--calls", type=click.IntRange(1), default=3000, help="Calls per server and round.")
def main(rounds: int, calls: int) -> Result:
    """Measure unary calls to raftkv's HTTP/2 server and to grpcio's servers, with the same trivial handler.

    \b
    python -m benchmarks.http2
    python -m benchmarks.http2 --rounds 21 --json
    """  # noqa: D301 - click reads the \b
    with ExitStack() as stack:
        servers = {name: stack.enter_context(_running(name)) for name in SERVERS}
        rows = [row for callers in CALLERS for row in _compare(servers, rounds=rounds, calls=calls, callers=callers)]
    return Result({"grpcio": grpc.__version__, "rows": rows}, [f"grpcio {grpc.__version__}", _table(rows)])


if __name__ == "__main__":
    main()
