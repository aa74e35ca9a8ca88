"""`raftkv serve` as a process: its flags, its output, and its end."""

from __future__ import annotations

import logging
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.lab.cluster.ports import hold_ports, port_of

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)

WAIT_S = 60.0
"""A node starts in one second, and on a busy host in twenty."""
REPORTED_LINES_MAX = 15
LISTENING = "listening for clients"
READY_LOG_LINE = "ready to serve client requests"
LOG_LINE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (DEBUG|INFO|WARNING|ERROR|CRITICAL)\s")


@dataclass
class ServerProcess:
    """A running or ended `raftkv serve`."""

    process: subprocess.Popen[str]
    client_port: int
    data_dir: Path
    lines: list[str] = field(default_factory=list)
    _news: threading.Condition = field(default_factory=threading.Condition)
    _is_over: bool = False

    def __post_init__(self) -> None:
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            with self._news:
                self.lines.append(line.rstrip("\n"))
                self._news.notify_all()
        with self._news:
            self._is_over = True
            self._news.notify_all()

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def is_alive(self) -> bool:
        return self.process.poll() is None

    def wait_for(self, text: str, *, timeout_s: float = WAIT_S) -> str:
        """Wait for the first line that contains `text`, and return it."""
        with self._news:
            self._news.wait_for(lambda: self._is_over or any(text in line for line in self.lines), timeout_s)
            found = next((line for line in self.lines if text in line), None)
            assert found is not None, f"no line with {text!r} within {timeout_s} s in {self.lines}"
            return found

    def ready(self) -> ServerProcess:
        """Wait until the ports are open. Only a member with a quorum goes on to log `READY_LOG_LINE`."""
        self.wait_for(LISTENING)
        return self

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal and return the exit code."""
        self.process.send_signal(number)
        return self.exit_code()

    def exit_code(self, *, timeout_s: float = WAIT_S) -> int:
        code = self.process.wait(timeout_s)
        self._reader.join(timeout_s)
        return code

    @property
    def strange_lines(self) -> list[str]:
        """All output except log lines: errors, tracebacks, messages of libraries."""
        return [line for line in self.lines if not LOG_LINE.match(line)]

    def refusal(self, code: int = 1) -> str:
        """The one line with which it refused to start, or stopped. Any other output fails."""
        assert (self.exit_code(), len(self.strange_lines)) == (code, 1), (self.process.returncode, self.lines)
        (line,) = self.strange_lines
        assert line.startswith("Error: "), line
        return line.removeprefix("Error: ")

    def report_log(self) -> None:
        """pytest shows these lines if the test has failed."""
        log.info("raftkv serve at %s:\n%s", self.endpoint, "\n".join(self.lines[-REPORTED_LINES_MAX:]))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()
        assert self.process.stderr is not None
        self.process.stderr.close()


class Servers:
    """Starts servers. Their ports are reserved, and all processes end, with the test."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self._stack = stack

    def ports(self, count: int) -> list[int]:
        """Ports that no other program gets until the end of the test."""
        holders = hold_ports(count)
        for holder in holders:
            self._stack.callback(holder.close)
        return [port_of(holder) for holder in holders]

    def run(self, *flags: str, environment: dict[str, str] | None = None) -> ServerProcess:
        """`raftkv serve` with these flags only."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD_", "GRPC_"))}
        process = subprocess.Popen(
            [sys.executable, "-m", "raftkv", "serve", *flags],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.directory,
            env=kept | {"PYTHONPATH": str(Path(__file__).parents[2])} | (environment or {}),
        )
        words = [word for flag in flags for word in flag.split("=", 1)]
        url = words[words.index("--listen-client-urls") + 1] if "--listen-client-urls" in words else ":2379"
        data_dir = Path(words[words.index("--data-dir") + 1]) if "--data-dir" in words else Path("default.raftkv")
        port = re.search(r":(\d+)$", url)
        serving = ServerProcess(process, int(port[1]) if port else 0, self.directory / data_dir)
        self._stack.callback(serving.report_log)
        self._stack.callback(serving.kill)
        return serving

    def start(
        self, *flags: str, data_dir: Path | None = None, environment: dict[str, str] | None = None
    ) -> ServerProcess:
        """A cluster of one node, on its own ports unless the flags name others."""
        client, peer = self.ports(2)
        given = {
            "--listen-client-urls": f"http://127.0.0.1:{client}",
            "--listen-peer-urls": f"http://127.0.0.1:{peer}",
            # Fixed, so that the member's id does not depend on the port, and its data directory can be started again.
            "--initial-advertise-peer-urls": "http://127.0.0.1:2380",
            "--data-dir": str(data_dir or self.directory / "data"),
        }
        if "--initial-cluster" in flags:  # The node starts at once, and without the other members.
            given["--initial-cluster-state"] = "new"
        defaults = [word for flag, value in given.items() if flag not in flags for word in (flag, value)]
        return self.run(*defaults, *flags, environment=environment)

    def alone_of_three(self, *flags: str) -> ServerProcess:
        """n1 of a cluster whose n2 and n3 do not exist."""
        ports = self.ports(3)
        members = ",".join(f"n{number}=http://127.0.0.1:{port}" for number, port in enumerate(ports, 1))
        url = f"http://127.0.0.1:{ports[0]}"
        return self.start(
            *("--name", "n1", "--initial-cluster", members),
            *("--listen-peer-urls", url, "--initial-advertise-peer-urls", url, *flags),
        )


@contextmanager
def servers_in(directory: Path) -> Iterator[Servers]:
    with ExitStack() as stack:
        yield Servers(directory, stack)
