"""Clients that ask a member for too much memory: they read too much, do not read, or do not finish their requests."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import socket
import sys
import threading
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final

import grpc
from google.protobuf.message import Message

from raftkv.net.caller import Caller, Timeouts
from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import frames, hpack
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.key_ranges import prefix_end

WAIT_S: Final = 60.0
OPTIONS: Final = (("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1))
_WITH_LIMIT: Final = """
import runpy, sys
from raftkv.server.space import capacity
limit_bytes = int(sys.argv.pop(1))
capacity.memory_limit_bytes = lambda: limit_bytes
runpy.run_module("raftkv", run_name="__main__")
"""


def serve_with_limit(limit_bytes: int, patch: str = "") -> tuple[str, ...]:
    """Return `raftkv serve` for a member that takes this for its memory limit. Nothing enforces it. The
    code in `patch` runs first.
    """
    return sys.executable, "-c", patch + _WITH_LIMIT, str(limit_bytes), "serve"


def under(prefix: bytes) -> dict[str, bytes]:
    return {"key": prefix, "range_end": prefix_end(prefix)}


@dataclass(frozen=True)
class Target:
    """A member on loopback, and the token with which it is called; empty: none."""

    endpoint: str
    token: str = ""

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        return (("token", self.token),) if self.token else ()

    def caller(self) -> Caller:
        return Caller([self.endpoint], Timeouts(call_s=WAIT_S, dial_s=WAIT_S), token=self.token)

    def metric(self, name: str, *, is_optional: bool = False) -> float:
        """Return the sum over all labels."""
        with urllib.request.urlopen(f"http://{self.endpoint}/metrics", timeout=WAIT_S) as response:
            values = re.findall(rf"^{name}\b\S* (\S+)$", response.read().decode(), re.MULTILINE)
        assert values or is_optional, name
        return sum(map(float, values))

    def connect(self, stack: ExitStack) -> socket.socket:
        """Return a connection with a small buffer, so that the kernel takes little of what is not read."""
        host, _, port = self.endpoint.rpartition(":")
        connection = stack.enter_context(socket.socket())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.settimeout(WAIT_S)
        connection.connect((host, int(port)))
        return connection

    def call_without_reading(
        self, stack: ExitStack, path: str, body: bytes, *, calls: int = 1, is_whole: bool = True, is_gzip: bool = False
    ) -> socket.socket:
        """Send the same gRPC body `calls` times on a new connection."""
        fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode()), (b":authority", b"raftkv")]
        fields += [(b"content-type", b"application/grpc"), *((k.encode(), v.encode()) for k, v in self.metadata)]
        fields += [(b"grpc-encoding", b"gzip")] if is_gzip else []
        connection = self.connect(stack)
        with suppress(ConnectionError):
            connection.sendall(frames.PREFACE + frames.settings({}))
            for number in range(1, 2 * calls, 2):
                head = frames.frame(frames.HEADERS, frames.END_HEADERS, number, hpack.encode(fields))
                end = frames.frame(frames.DATA, frames.END_STREAM, number) if is_whole else b""
                connection.sendall(head + frames.data(number, body, frames.PAYLOAD_BYTES_DEFAULT) + end)
        return connection

    def watch_without_reading(self, stack: ExitStack, prefix: bytes, start_revision: int = 0) -> socket.socket:
        create = rpc_pb2.WatchCreateRequest(**under(prefix), start_revision=start_revision)
        request = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
        return self.call_without_reading(stack, paths.WATCH, framed(request), is_whole=False)

    def post_without_reading(
        self, stack: ExitStack, path: str, body: bytes, *, missing_bytes: int = 0
    ) -> socket.socket:
        """Send JSON, but not its last `missing_bytes`."""
        login = f"Authorization: {self.token}\r\n" if self.token else ""
        head = f"POST {path} HTTP/1.1\r\nHost: raftkv\r\n{login}Content-Length: {len(body)}\r\n\r\n"
        connection = self.connect(stack)
        with suppress(ConnectionError):
            connection.sendall(head.encode() + body[: len(body) - missing_bytes])
        return connection

    def post(self, path: str, body: bytes) -> tuple[int, bytes]:
        """Send JSON, and return the status and the body of the response."""
        request = urllib.request.Request(f"http://{self.endpoint}{path}", body)
        if self.token:
            request.add_header("Authorization", self.token)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read()

    def at_once(self, path: str, requests: Sequence[Message], *, calls: int, connections: int = 8) -> Counter[str]:
        """Make many unary calls at the same time, and count their statuses."""
        raws = [request.SerializeToString() for request in requests]

        async def call(channel: grpc.aio.Channel, raw: bytes) -> str:
            try:
                await channel.unary_unary(path)(raw, timeout=WAIT_S / 2, metadata=self.metadata)
            except grpc.aio.AioRpcError as error:
                return str(error.code().name)
            return "OK"

        async def call_all() -> Counter[str]:
            channels = [grpc.aio.insecure_channel(self.endpoint, options=OPTIONS) for _ in range(connections)]
            try:
                work = (call(channels[at % connections], raws[at % len(raws)]) for at in range(calls))
                return Counter(await asyncio.gather(*work))
            finally:
                await asyncio.gather(*(channel.close() for channel in channels))

        return asyncio.run(call_all())


def keep_reading(stack: ExitStack, connection: socket.socket) -> None:
    """Discard the responses to the first call of a connection, until the stack ends."""

    def read() -> None:
        with suppress(OSError):
            connection.sendall(frames.window_update(0, 1 << 30) + frames.window_update(1, 1 << 30))
            while connection.recv(1 << 16):
                pass

    def stop() -> None:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
        reader.join()

    reader = threading.Thread(target=read)
    reader.start()
    stack.callback(stop)


def enable_users(target: Target, *others: str) -> Target:
    """Enable authentication, and return the member with root's token. All users are root, with the password `secret`."""
    with target.caller() as caller:
        caller.call(paths.ROLE_ADD, name="root")
        for name in ("root", *others):
            caller.call(paths.USER_ADD, name=name, password="secret")
            caller.call(paths.USER_GRANT_ROLE, user=name, role="root")
        caller.call(paths.AUTH_ENABLE)
    return logged_in(target, "root")


def logged_in(target: Target, user: str) -> Target:
    with Target(target.endpoint).caller() as caller:
        return Target(target.endpoint, caller.call(paths.AUTHENTICATE, name=user, password="secret").token)


def as_json(**fields: bytes) -> bytes:
    return json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
