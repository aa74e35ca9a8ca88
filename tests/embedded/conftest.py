"""Applications in processes of their own, which share a member."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.system.process import ProcessRef, end_all
from tests.forking.commands import FORKED
from tests.support import PROGRAM_S


class Application:
    """A Python program that prints lines, and goes on when it is told to."""

    def __init__(self, code: str, *arguments: object) -> None:
        first_line = "" if "sys.path" in code else FORKED  # A fork has already imported this checkout.
        self.process = subprocess.Popen(
            [sys.executable, "-c", first_line + textwrap.dedent(code), *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")},
        )

    def line(self) -> str:
        """The next line that it prints; empty at its end."""
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def tell(self, text: str = "") -> None:
        """Send a line."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{text}\n")
        self.process.stdin.flush()

    def ask(self, text: str = "") -> str:
        """Send a line, and return the response."""
        self.tell(text)
        return self.line()

    def end(self) -> int:
        """Close its input, and return its exit status."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        return self.process.wait(PROGRAM_S)

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        self.process.send_signal(number)
        self.process.wait(PROGRAM_S)


class Applications:
    """Starts applications, and ends them after the test."""

    def __init__(self) -> None:
        self._running: list[Application] = []

    def start(self, code: str, *arguments: object) -> Application:
        self._running.append(Application(code, *arguments))
        return self._running[-1]

    def close(self) -> None:
        for application in self._running:
            with application.process:
                application.process.kill()


@pytest.fixture
def applications() -> Iterator[Applications]:
    started = Applications()
    yield started
    started.close()


def member_process_in(home: Path) -> ProcessRef:
    """The process of the member in a directory. It may have ended."""
    return ProcessRef.of(int((home / "node/LOCK").read_text()))


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    """The directory of a member, which ends with the test."""
    path = tmp_path / "member"
    yield path
    if (path / "node/LOCK").exists():
        end_all([member_process_in(path)], grace_s=PROGRAM_S)
