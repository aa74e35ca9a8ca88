"""Run a node without garbage collections, open and close watches, and print the classes of the objects that remain.

python -m tests.server.background.closed_watches DIRECTORY, in a process of its own, because a node freezes all objects.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import uvloop

from raftkv.config import ServerConfig
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths, rpc_pb2
from raftkv.startup.bootstrap import first_member
from raftkv.startup.node_process import answers_of
from raftkv.startup.opening import start_server
from tests.support import PROGRAM_S, eventually, free_port

WATCHES = 10
BODY = b'{"create_request": {"key": "YQ=="}}'
HTTP1_REQUEST = b"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (len(BODY), BODY)
GRPC_REQUEST = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a")).SerializeToString()


def watch_and_close(port: int) -> None:
    endpoint = f"127.0.0.1:{port}"
    with ExitStack() as opened:
        for _ in range(WATCHES):
            plain = opened.enter_context(socket.create_connection(("127.0.0.1", port), PROGRAM_S))
            plain.sendall(HTTP1_REQUEST)
            plain.recv(4096)
            caller = opened.enter_context(Caller([endpoint], Timeouts(call_s=PROGRAM_S, dial_s=PROGRAM_S)))
            stream = caller.connect(endpoint, PROGRAM_S).begin(paths.WATCH)
            stream.send(GRPC_REQUEST)
            stream.read()
        caller.call(paths.PUT, key=b"a")


def served_objects() -> Counter[str]:
    """Count the objects of which each connection has its own."""
    names = {"Http1Protocol", "Http1Exchange", "Http2Protocol", "GrpcCall", "Outbox", "Watcher", "Flow"}
    return Counter(name for one in gc.get_objects() if (name := type(one).__name__) in names)


async def main(directory: Path) -> None:
    port = free_port()
    config = ServerConfig(
        data_dir=directory / "data",
        listen_client_urls=(f"http://127.0.0.1:{port}",),
        listen_peer_urls=(f"http://127.0.0.1:{free_port()}",),
    )
    server = await start_server(config, first_member(config), answers=answers_of)
    gc.disable()
    try:
        await asyncio.to_thread(watch_and_close, port)
        await eventually(lambda: max(served_objects().values(), default=0) < WATCHES // 2)
    finally:
        sys.stdout.write(f"{served_objects()}\n")
        await server.stop()


if __name__ == "__main__":
    uvloop.run(main(Path(sys.argv[1])))
