"""Real web servers with several workers, which start, fork, replace and end them in their own ways.

`home` is the member's directory.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.embedded.conftest import member_process_in
from tests.embedded.test_web_application import EXAMPLE, ask, is_up
from tests.pinned import installed
from tests.support import free_port, wait_for

pytestmark = pytest.mark.long

ASYNC_APPLICATION = """
import contextlib, os, raftkv.aio

async def app(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        async with raftkv.aio.member(os.environ["DIRECTORY"]) as app.kv:
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    count = await app.kv.increment("requests")
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": str(count).encode()})
"""


@pytest.fixture(scope="module")
def environment() -> Mapping[str, str]:
    """Variables with which Python finds the servers."""
    return {**os.environ, "PYTHONPATH": str(installed("gunicorn", "uvicorn"))}


@contextmanager
def server(*arguments: str, environment: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """A web server, from its first response to its end."""
    with subprocess.Popen([sys.executable, "-m", *arguments], env=environment) as process:
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.parametrize("preload", [(), ("--preload",)], ids=["", "preload"])
def test_gunicorn_replaces_its_workers_while_their_member_runs_on(
    home: Path, environment: Mapping[str, str], preload: tuple[str, ...]
) -> None:
    port = free_port()
    place = ("--workers", "4", "--bind", f"127.0.0.1:{port}", "--chdir", str(EXAMPLE.parent))
    with server(
        "gunicorn", *place, *preload, "web_application:app", environment={**environment, "DIRECTORY": str(home)}
    ) as gunicorn:
        wait_for(lambda: is_up(port), "web application")
        ask(port, "/mode", method="PUT", body=b"blue")
        member = member_process_in(home)
        before = children_of(gunicorn)

        gunicorn.send_signal(signal.SIGHUP)
        wait_for(lambda: len(children_of(gunicorn) - before) == 4 and not children_of(gunicorn) & before, "new workers")

        assert ask(port, "/mode") == b"blue"  # The new workers have read all settings before their first request.
        assert member_process_in(home) == member
        assert member.alive


def test_the_workers_of_uvicorn_count_requests_together(home: Path, environment: Mapping[str, str]) -> None:
    port = free_port()
    home.parent.joinpath("application.py").write_text(ASYNC_APPLICATION)
    place = ("--workers", "4", "--port", str(port), "--app-dir", str(home.parent))
    with server("uvicorn", *place, "application:app", environment={**environment, "DIRECTORY": str(home)}):
        wait_for(lambda: is_up(port), "web application")
        first = int(ask(port, "/"))

        assert [int(ask(port, "/")) for _ in range(20)] == list(range(first + 1, first + 21))


def children_of(process: subprocess.Popen[bytes]) -> set[int]:
    """The workers of a server, without the member, which one of them or the server itself has started."""
    found = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    workers = set()
    for pid in found:
        with suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
            if b"raftkv.embedded" not in Path(f"/proc/{pid}/cmdline").read_bytes():
                workers.add(int(pid))
    return workers
