"""A web service whose visitors leave in the middle of a stream of events.

docs/glossary.md explains *mirror*. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.support import PROGRAM_S, wait_for

SERVICE = """
import gc, socket, sys
import fastapi, raftkv, uvicorn
from fastapi.responses import StreamingResponse

app, kv = fastapi.FastAPI(), raftkv.connect(sys.argv[1], timeout=20)
# Garbage is collected on whichever thread allocates. Here, that is always the client's.
gc.freeze()
gc.disable()
collector = kv.mirror("fastapi/", codec=lambda _: gc.collect())
ended = []

@app.get("/events")
def events():
    def stream():
        try:
            with kv.watch(prefix="fastapi/") as watch:
                yield "hello\\n"
                for batch in watch:
                    yield f"{batch.revision}\\n"
        finally:
            ended.append(None)

    return StreamingResponse(stream())

@app.get("/change")
def change():
    collector.wait(revision=kv.put("fastapi/flag", "").revision, timeout=20)
    return len(ended)

uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([socket.socket(fileno=int(sys.argv[2]))])
"""


@pytest.mark.long
def test_a_fastapi_service_answers_after_visitors_have_left_its_streams(node):
    def first_line(path):
        with closing(HTTPConnection(*listener.getsockname(), timeout=PROGRAM_S)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                assert response.status == 200
                return response.readline()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-c", SERVICE, node, str(listener.fileno())]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as service:
            try:
                for _ in range(20):
                    assert first_line("/events") == b"hello\n"
                    first_line("/change")

                wait_for(lambda: int(first_line("/change")) >= 10, "the abandoned streams do not end")
            finally:
                service.kill()
