"""Members of raftkv or etcd on simulated hosts. The caller must be in a network namespace that reaches them."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from raftkv.errors import RequestError
from raftkv.lab.cluster import probe
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from tests.rigs.hosts import Host
from tests.support import wait_for

START_S = 60.0
_PATIENT = Timeouts(call_s=20.0, dial_s=10.0)
_POLLING = Timeouts(call_s=3.0, dial_s=0.5)


class Member:
    """A node with default settings, except for `flags`. Its log is next to its data directory."""

    def __init__(self, command: Sequence[str], name: str, host: Host, data: Path, initial_cluster: str) -> None:
        self.name, self.host, self.data = name, host, data
        self.flags: list[str] = []
        self.advertised_host = host.address
        self.has_own_session = False
        """Linux divides the processors among sessions. Such a member does not get Ctrl-C."""
        self._command = [*command, "--name", name, "--data-dir", str(data)]
        self._initial_cluster = initial_cluster
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        return f"{self.host.address}:2379"

    @property
    def pid(self) -> int | None:
        return self._process.pid if self._process is not None and self._process.poll() is None else None

    def start(self, *flags: str, environment: Sequence[str] = ()) -> None:
        """Start the node unless it runs."""
        if self.pid is None:
            clients, peers = f"http://{self.endpoint}", f"http://{self.host.address}:2380"
            command = self.host.command(
                *("env", *environment, *self._command, "--initial-cluster", self._initial_cluster),
                *("--listen-client-urls", clients, "--advertise-client-urls", f"http://{self.advertised_host}:2379"),
                *("--listen-peer-urls", peers, "--initial-advertise-peer-urls", f"http://{self.advertised_host}:2380"),
                *self.flags,
                *flags,
            )
            with self.data.with_suffix(".log").open("ab") as log:
                self._process = subprocess.Popen(
                    command, stdout=log, stderr=log, start_new_session=self.has_own_session
                )

    def send(self, number: signal.Signals) -> None:
        if self._process is not None:
            self._process.send_signal(number)

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait()

    def call(self, path: str, timeouts: Timeouts = _PATIENT, **fields: Any) -> Any:
        with Caller([self.endpoint], timeouts) as caller:
            return caller.call(path, **fields)

    def accepts(self, path: str, **fields: Any) -> bool:
        try:
            self.call(path, _POLLING, **fields)
        except RequestError:
            return False
        return True


def start_all(members: Collection[Member]) -> None:
    if not heal(members, START_S):
        *_, last = members
        raise TimeoutError(f"the cluster does not start: {last.data.with_suffix('.log').read_text()[-2000:]}")


def heal(members: Collection[Member], within_s: float) -> bool:
    """Start the members that do not run, as a supervisor does. Returns whether all accept a put in time."""
    end = time.monotonic() + within_s
    while time.monotonic() < end:
        for member in members:
            member.start()
        if all(member.accepts(paths.PUT, key=b"healed") for member in members):
            return True
        time.sleep(0.1)
    return False


def leader_of(members: Collection[Member]) -> Member | None:
    name = probe.leader_of(probe.statuses({member.name: member.endpoint for member in members}))
    return next((member for member in members if member.name == name), None)


def elect(member: Member, members: Collection[Member]) -> None:
    """Move the leadership to this member, as an operator does."""
    member_id = member.call(paths.STATUS).header.member_id

    def has_moved() -> bool:
        leader = leader_of(members)
        return leader is member or (leader is not None and leader.accepts(paths.MOVE_LEADER, targetID=member_id))

    wait_for(has_moved, f"{member.name} as the leader")
