"""Identifies processes by PID and start time, so that a signal never reaches a later process with the same PID."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

_PROC = Path("/proc")
_POLL_S = 0.01
LOCAL_CLUSTER_VARIABLE = "LAB_CLUSTER_TOKEN"
"""The environment variable with the random token that marks all processes of a test cluster (`raftkv.lab.cluster`)."""
_SETTINGS = ("RAFTKV_", "ETCD_", "ETCDCTL_", "ALLOW_NONE_AUTHENTICATION")
"""Prefixes of the variables that configure a node or a command. The last one is from Bitnami's image of etcd."""


class ProcessState(Enum):
    """The state of a process, as the kernel reports it."""

    RUNNING = "running"
    PAUSED = "paused"
    DEAD = "dead"


@dataclass(frozen=True, kw_only=True)
class ProcessRef:
    """A reference to one process, which never refers to a later process with the same PID."""

    pid: int
    started: str

    @classmethod
    def of(cls, pid: int) -> ProcessRef:
        """Return a reference to the process that has this PID now. If there is none, its state is DEAD."""
        return cls(pid=pid, started=_read_state(pid)[1])

    @property
    def state(self) -> ProcessState:
        state, started = _read_state(self.pid)
        return state if started == self.started else ProcessState.DEAD

    @property
    def alive(self) -> bool:
        return self.state is not ProcessState.DEAD

    def send(self, number: signal.Signals) -> bool:
        """Send a signal. Returns False if the process has already ended."""
        if not self.alive:
            return False
        try:
            os.kill(self.pid, number)
        except ProcessLookupError:
            return False
        return True


def environment_without_settings() -> dict[str, str]:
    """Return the environment for a node that gets its settings from this process, and not from those of another store."""
    return {name: value for name, value in os.environ.items() if not name.startswith(_SETTINGS)}


def spawn(
    command: Sequence[str],
    *,
    log: Path,
    environment: Mapping[str, str],
    inherit: Iterable[int] = (),
    stdin: int | None = None,
) -> ProcessRef:
    """Start a process in a new session, so that Ctrl-C in this terminal does not reach it.

    Args:
        command: the program and its arguments.
        environment: all environment variables of the process.
        log: file to which standard output and standard error are appended.
        inherit: file descriptors that the process inherits, with the same numbers.
        stdin: file descriptor for standard input; None: no input.

    Raises:
        OSError: the command cannot be started.
    """
    with log.open("ab") as output:
        process = subprocess.Popen(  # noqa: S603 - the caller's command
            command,
            stdin=subprocess.DEVNULL if stdin is None else stdin,
            stdout=output,
            stderr=output,
            env=environment,
            pass_fds=tuple(inherit),
            start_new_session=True,
        )
    process.returncode = 0  # Prevent `subprocess` from waiting for the process, because only `exit_status` may do this.
    return ProcessRef.of(process.pid)


def exit_status(pid: int) -> int | None:
    """Return a child's exit status, which is negative after a signal, or None if it is running or is not a child."""
    try:
        ended, status = os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        return None
    return os.waitstatus_to_exitcode(status) if ended else None


def wait_until(condition: Callable[[], bool], deadline_s: float) -> bool:
    """Wait until the condition is true. Returns False if the condition is still false after `deadline_s` seconds."""
    end = time.monotonic() + deadline_s
    while not condition():
        if time.monotonic() >= end:
            return False
        time.sleep(_POLL_S)
    return True


def end_all(processes: Iterable[ProcessRef], *, grace_s: float) -> list[ProcessRef]:
    """Send SIGTERM, and SIGKILL after ``grace_s`` seconds (at once if 0). Returns the processes that were killed."""
    remaining = [process for process in processes if process.alive]
    if grace_s > 0:
        for process in remaining:
            process.send(signal.SIGTERM)
            process.send(signal.SIGCONT)  # A paused process cannot handle SIGTERM.
        wait_until(lambda: not any(process.alive for process in remaining), grace_s)
        remaining = [process for process in remaining if process.alive]
    for process in remaining:
        process.send(signal.SIGKILL)
    wait_until(lambda: not any(process.alive for process in remaining), 10.0)
    return remaining


def processes_with(variable: str, value: str) -> list[ProcessRef]:
    """Return this user's processes with ``variable=value`` in their environment."""
    wanted = f"{variable}={value}".encode()
    found = [ProcessRef.of(pid) for pid, words in _environments() if wanted in words]
    return [process for process in found if process.alive and process.pid != os.getpid()]


def family_of(pid: int) -> list[ProcessRef]:
    """Return a process and its descendants, parents first. A daemon, whose parent has ended, is not among them."""
    children: dict[int, list[int]] = {}
    for child, parent in _parents():
        children.setdefault(parent, []).append(child)
    family = [pid]
    for member in family:
        family += children.pop(member, [])
    return [ProcessRef.of(member) for member in family]


def families_of(heads: Iterable[ProcessRef]) -> list[ProcessRef]:
    """Return those of the processes that are alive, and their descendants."""
    found: dict[ProcessRef, None] = {}
    for head in heads:
        if head not in found and head.alive:
            found |= dict.fromkeys(family_of(head.pid))
    return list(found)


def signal_all(processes: Iterable[ProcessRef], number: signal.Signals) -> None:
    """Send a signal to those of the processes that this user may signal."""
    for process in processes:
        with suppress(PermissionError):  # `sudo` signals its own command.
            process.send(number)


def _parents() -> Iterator[tuple[int, int]]:
    """Yield the ID of each process, and that of its parent."""
    if not _PROC.joinpath("self").exists():
        for line in _ps("ax", "-o", "pid=", "-o", "ppid=").splitlines():
            pid, parent = line.split()
            yield int(pid), int(parent)
        return
    for entry in _PROC.glob("[0-9]*"):
        try:
            yield int(entry.name), int((entry / "stat").read_bytes().rpartition(b")")[2].split()[1])
        except OSError:
            continue  # The process has ended.


def _environments() -> Iterator[tuple[int, list[bytes]]]:
    """Yield the ID and the environment of each process. Without /proc, the words of its command are included."""
    if not _PROC.joinpath("self").exists():
        for line in _ps("axeww", "-o", "pid=", "-o", "command=").splitlines():
            pid, *words = line.split() or [b""]
            if pid.isdigit():
                yield int(pid), words
        return
    for entry in _PROC.glob("[0-9]*"):
        try:
            yield int(entry.name), (entry / "environ").read_bytes().split(b"\0")
        except OSError:
            continue  # The process has ended, or belongs to another user.


def _ps(*arguments: str) -> bytes:
    # The start time identifies a process, so its text must not depend on the caller's language and time zone.
    environment = {**os.environ, "LC_ALL": "C", "TZ": "UTC"}
    return subprocess.run(["ps", *arguments], capture_output=True, check=False, env=environment).stdout  # noqa: S603, S607


def _read_state(pid: int) -> tuple[ProcessState, str]:
    """Return the state and the start time (``<boot>:<clock ticks>``) of the process with this PID."""
    if pid <= 0:
        return ProcessState.DEAD, ""
    if not _PROC.joinpath("self").exists():
        return _read_state_with_ps(pid)
    try:
        # Skip the name of the process in /proc/PID/stat, which is in parentheses and might itself contain parentheses.
        fields = (_PROC / str(pid) / "stat").read_bytes().rpartition(b")")[2].decode().split()
    except OSError:
        return ProcessState.DEAD, ""
    state = _state(fields[0])
    if state is ProcessState.DEAD and _has_other_threads(pid):
        state = ProcessState.RUNNING
    return state, f"{_boot_id()}:{fields[19]}"


def _has_other_threads(pid: int) -> bool:
    """Return whether threads outlive the main thread. Ports and file locks stay in use until all have ended."""
    try:
        return sum(1 for _ in (_PROC / str(pid) / "task").iterdir()) > 1
    except OSError:
        return False


def _read_state_with_ps(pid: int) -> tuple[ProcessState, str]:
    letters, _, started = _ps("-o", "stat=", "-o", "lstart=", "-p", str(pid)).decode().strip().partition(" ")
    return (_state(letters[0]), started.strip()) if letters else (ProcessState.DEAD, "")


def _state(letter: str) -> ProcessState:
    if letter in "ZX":  # A zombie has ended, but its parent has not waited for it yet.
        return ProcessState.DEAD
    return ProcessState.PAUSED if letter in "Tt" else ProcessState.RUNNING


def _boot_id() -> str:
    try:
        return (_PROC / "sys/kernel/random/boot_id").read_text()[:8]
    except OSError:
        return ""
