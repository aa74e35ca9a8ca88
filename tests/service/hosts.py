"""Hosts that run gunicorn under a lock, each with its own link to the store, and the record of when they have worked."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from raftkv.system.process import ProcessRef, end_all, processes_with
from tests.client.bad_network import Network, relays_to

Wrapper = Callable[[Sequence[str]], Sequence[str]]
"""Returns the command line up to `--`, for a host's endpoints."""


@dataclass(frozen=True, order=True)
class Term:
    """The first and the latest time at which a worker of one instance has worked."""

    first: float
    last: float
    host: str


class Host:
    """A wrapper with its processes. `stop_s` is the time for which workers go on after SIGTERM."""

    def __init__(self, directory: Path, name: str, network: Network, wrapper: Wrapper, stop_s: float) -> None:
        self.name, self.network = name, network
        self.socket = directory / f"{name}.sock"
        self.log = directory / f"{name}.log"
        self._pid_file = directory / f"{name}.pid"
        server = [sys.executable, "-m", "gunicorn", "--workers=2", "--no-control-socket", "--log-level=warning"]
        places = [f"--bind=unix:{self.socket}", f"--pid={self._pid_file}", f"--chdir={Path(__file__).parent}"]
        self._command = [*wrapper(network.endpoints), "--", *server, *places, "application:create()"]
        self._environment = {
            "SERVICE_HOST": name,
            "SERVICE_LOG": str(self.log),
            "SERVICE_BEATS": str(directory / "beats"),
            "SERVICE_STOP_S": str(stop_s),
        }
        self.start()

    def start(self) -> None:
        self._pid_file.unlink(missing_ok=True)
        with self.log.open("ab") as log:
            self.wrapper = subprocess.Popen(self._command, env=os.environ | self._environment, stdout=log, stderr=log)

    def processes(self) -> list[ProcessRef]:
        return processes_with("SERVICE_LOG", str(self.log))

    def crash_server(self) -> None:
        """Kill gunicorn's master, which leaves its workers."""
        os.kill(int(self._pid_file.read_text()), signal.SIGKILL)

    def kill(self) -> None:
        """End all processes, without letting the wrapper release its lock."""
        self.wrapper.kill()
        self.wrapper.wait()
        while found := self.processes():
            end_all(found, grace_s=0)


class Hosts:
    """The hosts of one service."""

    def __init__(self, directory: Path, hosts: Sequence[Host]) -> None:
        self.by_name = {host.name: host for host in hosts}
        self._beats = directory / "beats"

    def terms(self) -> list[Term]:
        found = ((path.name.partition("-")[0], path.read_bytes().split(b"\n")[:-1]) for path in self._beats.iterdir())
        return sorted(Term(float(beats[0]), float(beats[-1]), host) for host, beats in found if beats)

    def wait_for_work(self, *, begun_after: float = 0.0, timeout_s: float = 60.0) -> Host:
        """Return the host of an instance that works during this call."""
        start = time.monotonic()
        while time.monotonic() < start + timeout_s:
            time.sleep(0.2)
            for term in self.terms():
                if term.last > start and term.first > begun_after:
                    return self.by_name[term.host]
        logs = "\n".join(f"{name}:\n{host.log.read_text()[-1500:]}" for name, host in self.by_name.items())
        raise TimeoutError(f"no instance works after {timeout_s} s\n{logs}")


def seconds_with_none_and_two(terms: Sequence[Term], start: float, end: float) -> tuple[float, float]:
    """Return for how long no instance has worked between two times, and for how long several have."""
    changes = sorted({start, end, *(at for term in terms for at in (term.first, term.last) if start < at < end)})
    spans = [(to - at, sum(term.first <= at < term.last for term in terms)) for at, to in pairwise(changes)]
    return sum(span for span, count in spans if not count), sum(span for span, count in spans if count > 1)


@contextmanager
def service_hosts(
    directory: Path, endpoints: Sequence[str], wrapper: Wrapper, stop_s: dict[str, float]
) -> Iterator[Hosts]:
    """Run a host for each name in `stop_s`."""
    (directory / "beats").mkdir()
    with ExitStack() as stack:
        hosts = []
        for name, seconds in stop_s.items():
            network = stack.enter_context(relays_to([one.removeprefix("https://") for one in endpoints]))
            hosts.append(Host(directory, name, network, wrapper, seconds))
            stack.callback(hosts[-1].kill)
        yield Hosts(directory, hosts)
