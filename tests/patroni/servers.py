"""Installs, starts, queries and ends PostgreSQL servers, each with its Patroni."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import string
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.compat.packages import HOME, FetchError, create_once, virtual_environment

REQUIREMENTS = ("patroni[etcd3,psycopg3]==4.1.5", "psycopg[binary]==3.3.2")
HERE = Path(__file__).parent
USER = "postgres"
SYSTEMS_PYTHON = "/usr/bin/python3"
"""Used because another Python may be below root's home directory, where PostgreSQL's user cannot run it."""
WAIT_S = 120.0


def find_programs() -> Path:
    """The directory of PostgreSQL's programs, which Debian does not put on the PATH.

    Raises:
        FetchError: PostgreSQL is not installed.
    """
    places = [*Path("/usr/lib/postgresql").glob("*/bin"), *map(Path, os.get_exec_path())]
    found = [place for place in places if (place / "initdb").exists()]
    if not found:
        raise FetchError("PostgreSQL is not installed (Debian: postgresql)")
    return max(found, key=lambda place: [int(number) for number in re.findall(r"\d+", str(place))])


def install() -> Path:
    """Install Patroni in a virtual environment, and return its Python.

    Raises:
        FetchError: it cannot be installed, or PostgreSQL's user cannot run it.
    """
    folder = HOME / "patroni"
    base = next((one for one in (sys.executable, SYSTEMS_PYTHON) if _can_run(one, "venv")), None)
    if base is None:
        raise FetchError(
            f"the user {USER} can run neither {sys.executable} nor {SYSTEMS_PYTHON} (Debian: python3-venv)"
        )

    def make() -> None:
        virtual_environment(folder / "venv", REQUIREMENTS, of=base)

    create_once(folder, (REQUIREMENTS, base), make)
    python = folder / "venv/bin/python"
    if not _can_run(str(python), "patroni"):
        raise FetchError(f"the user {USER} cannot run {python}: all folders above it must be open to everybody")
    return python


def _can_run(python: str, module: str) -> bool:
    """Whether PostgreSQL's user can run this Python with a module."""
    try:
        return not subprocess.run([python, "-c", f"import {module}"], capture_output=True, cwd="/", **_who()).returncode
    except OSError:
        return False


def _who() -> dict[str, Any]:
    """The user for PostgreSQL, which refuses to run as root."""
    return {"user": USER, "group": USER, "extra_groups": []} if os.geteuid() == 0 else {}


class Server:
    """A PostgreSQL with its Patroni."""

    def __init__(
        self,
        name: str,
        directory: Path,
        ports: Sequence[int],
        store: Mapping[str, object],
        python: Path,
        programs: Path,
    ) -> None:
        """`store` is the section etcd3 of patroni.yml."""
        self.name = name
        self.port, self._rest_port = ports
        self._directory = directory
        self._python = python
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir(mode=0o700)
        values = {"name": name, "port": self.port, "rest_port": self._rest_port, "directory": directory}
        template = string.Template((HERE / "patroni.yml").read_text())
        self._configuration = directory / "patroni.yml"
        self._configuration.write_text(template.substitute(values, store=json.dumps(store), programs=programs))
        if os.geteuid() == 0:
            shutil.chown(directory, USER, USER)

    @property
    def log(self) -> str:
        """The log of Patroni."""
        return (self._directory / "log").read_text(errors="replace")

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [self._python.with_name("patroni"), self._configuration],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._directory,
                env={"PATH": os.environ["PATH"]},
                **_who(),
            )

    @contextmanager
    def asleep(self) -> Iterator[None]:
        """Pause Patroni, as between two of its checks. PostgreSQL keeps running."""
        assert self._process is not None, "it was not started"
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def is_primary(self) -> bool:
        found = self._ask()
        return found.get("role") in ("primary", "master") and found.get("state") == "running"

    def is_standby(self) -> bool:
        found = self._ask()
        return found.get("role") == "replica" and found.get("replication_state") == "streaming"

    def _ask(self) -> dict[str, object]:
        """The status of Patroni, or nothing if it does not respond."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self._rest_port}/patroni", timeout=1) as answer:
                return dict(json.load(answer))
        except urllib.error.HTTPError as error:
            with error:
                return dict(json.load(error))
        except (OSError, ValueError):
            return {}

    def control(self, *words: str) -> str:
        """The output of `patronictl`."""
        command = [self._python.with_name("patronictl"), "-c", self._configuration, *words]
        return subprocess.run(command, capture_output=True, text=True, cwd="/", timeout=WAIT_S).stdout

    def demotions(self) -> int:
        return len(re.findall(r"Demoting (?:self|primary)", self.log))

    def rows(self) -> set[int]:
        """The rows of the writer's table."""
        address = f"host=127.0.0.1 port={self.port} dbname=postgres user=postgres connect_timeout=5"
        done = subprocess.run(["psql", "-Atc", "select id from rows", address], capture_output=True, text=True)
        return set(map(int, done.stdout.split()))

    def kill(self) -> None:
        """Send SIGKILL to Patroni and to PostgreSQL's main process; its other processes end with that."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        try:
            pid = int((self._directory / "data/postmaster.pid").read_text().split()[0])
            if b"postgres" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)
        except (OSError, ValueError, IndexError):
            pass  # It does not run.


class Program:
    """A program of `inside/` that uses all servers, and the lines that it has printed."""

    def __init__(self, name: str, python: Path, ports: Iterable[int]) -> None:
        self.lines: list[str] = []
        self._process = subprocess.Popen(
            [python, HERE / "inside" / name, *map(str, ports)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.lines.append(line)

    def end(self) -> None:
        """Let it finish its current step. It must have run until now."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._reader.join(WAIT_S)
        assert self._process.wait(WAIT_S) == 0, f"{self._process.args} has failed"

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
