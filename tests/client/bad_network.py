"""A link between a client and its servers that can become distant, narrow or full while it is in use."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from functools import partial

PIECE_BYTES = 8192


class Network:
    """Relays connections to `servers`. All share one rate in each direction. Any thread can set the attributes.

    Attributes:
        endpoints: the address of the relay for each server, with the name "localhost".
        round_trip_s: added to each exchange, and to the time to connect.
        bytes_per_s: None means no limit.
        new_connections: "served", "refused" (closed at once), "ignored" (no answer), or "preface-only" (as by a proxy
            without a server).
        holds_responses: whether data from the servers waits in the relay.
        is_cut: whether all data waits in the relay.
        accepted_at: when each connection began.
        ignored_count: number of ignored connections that are open now.
        byte_count: bytes in both directions.
    """

    def __init__(self, servers):
        self.servers, self.endpoints = list(servers), []
        self.round_trip_s, self.bytes_per_s, self.new_connections = 0.0, None, "served"
        self.accepted_at, self.ignored_count, self.byte_count = [], 0, 0
        self._links = {"up": asyncio.Lock(), "down": asyncio.Lock()}
        self.holds_responses = self.is_cut = False
        self._tasks = []

    def break_connections(self):
        """Returns the tasks of the connections, which end soon."""
        tasks = list(self._tasks)
        for task in tasks:
            task.get_loop().call_soon_threadsafe(task.cancel)
        return tasks

    async def run(self, started):
        def accept(number, reader, writer):
            task = asyncio.create_task(self._serve(number, reader, writer))
            task.add_done_callback(lambda _: writer.close())  # It can be cancelled before it has begun.
            self._tasks.append(task)

        numbers = range(len(self.servers))
        relays = [await asyncio.start_server(partial(accept, number), "127.0.0.1", 0) for number in numbers]
        self.endpoints = [f"localhost:{relay.sockets[0].getsockname()[1]}" for relay in relays]
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        started.set_result(lambda: loop.call_soon_threadsafe(ended.set))
        await ended.wait()
        for relay in relays:  # A closed server would leak the connections that it has just accepted.
            loop.remove_reader(relay.sockets[0].fileno())
        for _ in range(5):  # These reach their task, which closes them.
            await asyncio.sleep(0.001)
        for relay in relays:
            relay.close()

    async def _serve(self, number, reader, writer):
        self.accepted_at.append(time.monotonic())
        with suppress(OSError):
            if self.new_connections == "served":
                await asyncio.sleep(self.round_trip_s)
                far_reader, far_writer = await asyncio.open_connection(*self.servers[number].split(":"))
                with closing(far_writer):  # A cancellation can end `_carry` before it has begun.
                    await asyncio.gather(self._carry(reader, far_writer, "up"), self._carry(far_reader, writer, "down"))
            elif self.new_connections != "refused":
                writer.write(b"\0\0\0\4\0\0\0\0\0" if self.new_connections == "preface-only" else b"")  # SETTINGS
                self.ignored_count += 1
                try:
                    await reader.read()
                finally:
                    self.ignored_count -= 1

    async def _carry(self, reader, writer, direction):
        in_flight = asyncio.Queue()

        async def deliver():
            while piece := await in_flight.get():
                await asyncio.sleep(piece[0] - time.monotonic())
                while self.is_cut or (direction == "down" and self.holds_responses):  # noqa: ASYNC110 - another thread sets it
                    await asyncio.sleep(0.01)
                if not writer.is_closing():
                    writer.write(piece[1])

        with closing(writer):
            delivering = asyncio.create_task(deliver())
            asyncio.current_task().add_done_callback(lambda _: delivering.cancel())
            with suppress(OSError):
                while data := await reader.read(PIECE_BYTES):
                    if rate := self.bytes_per_s:
                        async with self._links[direction]:
                            await asyncio.sleep(len(data) / rate)
                    self.byte_count += len(data)
                    in_flight.put_nowait((time.monotonic() + self.round_trip_s / 2, data))
            in_flight.put_nowait(None)
            await delivering


@contextmanager
def relays_to(servers):
    """Yield a `Network`, which runs on its own thread."""
    network, started = Network(servers), Future()
    thread = threading.Thread(target=lambda: asyncio.run(network.run(started)))
    thread.start()
    end = started.result()
    try:
        yield network
    finally:
        end()
        thread.join()


@contextmanager
def no_name_server():
    """Fail every lookup of a name in this process."""
    look_up = socket.getaddrinfo

    def fail(*_, **__):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    socket.getaddrinfo = fail
    try:
        yield
    finally:
        socket.getaddrinfo = look_up
