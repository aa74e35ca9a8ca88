"""The example of the README: `docs/examples/web_application.py`.

`home` is the member's directory.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest

from tests.support import free_port, wait_for

EXAMPLE = Path(__file__).parents[2] / "docs/examples/web_application.py"


def ask(port: int, path: str, *, method: str = "GET", body: bytes | None = None) -> bytes:
    request = Request(f"http://127.0.0.1:{port}{path}", method=method, data=body)
    with urlopen(request, timeout=10) as response:
        content: bytes = response.read()
        return content


def is_up(port: int) -> bool:
    try:
        ask(port, "/")
    except (URLError, TimeoutError):  # A server listens before its workers have started.
        return False
    return True


@pytest.mark.long
def test_two_processes_of_the_web_application_have_the_same_settings(home: Path) -> None:
    ports = [free_port(), free_port()]
    processes = [
        subprocess.Popen([sys.executable, str(EXAMPLE)], env={**os.environ, "DIRECTORY": str(home), "PORT": str(port)})
        for port in ports
    ]
    try:
        wait_for(lambda: all(map(is_up, ports)), "web application")
        ask(ports[0], "/mode", method="PUT", body=b"blue")
        ask(ports[1], "/size", method="PUT", body=b"3")

        wait_for(lambda: json.loads(ask(ports[0], "/")) == {"mode": "blue", "size": "3"}, "settings")
        wait_for(lambda: json.loads(ask(ports[1], "/")) == {"mode": "blue", "size": "3"}, "settings")
        assert ask(ports[1], "/mode") == b"blue"
    finally:
        for process in processes:
            with process:
                process.terminate()


@pytest.mark.long
def test_the_example_is_short() -> None:
    assert len(EXAMPLE.read_text().splitlines()) < 80
