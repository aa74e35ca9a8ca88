"""`raftkv lock`: holds a lock while a command runs, or until a signal arrives."""

from __future__ import annotations

import math
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import click

from raftkv.cli import goformat
from raftkv.cli.answers import call
from raftkv.cli.clients import client_of
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, takes
from raftkv.cli.options import Integer, Settings
from raftkv.cli.signals import (
    DEFAULT_TTL_S,
    Interrupted,
    interruptible,
    undisturbed,
)
from raftkv.errors import RequestError
from raftkv.pb import paths
from raftkv.system.process import ProcessRef, family_of

if TYPE_CHECKING:
    from raftkv.client import Lock

EXAMPLES = """
raftkv lock deploy                              hold the lock until Ctrl-C
raftkv lock deploy make deploy                  hold the lock while `make deploy` runs; exit with its exit code
raftkv lock deploy -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'
"""
KILLED = 255
KILL_AFTER_S = 10.0
"""Time between SIGTERM and SIGKILL for a command whose lock is lost."""
POLL_INTERVAL_S = 0.05
PASSED_ON = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
BYSTANDER_S = 0.5
"""Time in which a signal that is meant for all processes has ended an idle one."""
LOST = "the lock was lost while the command ran"


class CommandFailed(Failure):
    """The command that ran while the lock was held has failed with an exit code other than 0."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self._status = status

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # As in Failure.
        return self._status


@command("lock", examples=EXAMPLES)
@takes("NAME [COMMAND [ARG]...]", "lock takes a lock name argument and an optional command to execute")
@click.option(
    "--ttl",
    type=Integer(minimum=-(2**63)),
    default="10",
    help="Number of seconds after which the lock is released if its holder dies (TTL of its lease).",
)
def lock(settings: Settings, arguments: tuple[str, ...], ttl: int) -> None:
    """Acquire a distributed lock. Waiting clients get it in the order of their requests.

    The lock is held while COMMAND runs, or else until Ctrl-C. Write `--` before a COMMAND that has flags. Its
    environment contains ETCD_LOCK_KEY and ETCD_LOCK_REV. The latter is a fencing token: it increases with every new
    holder, so a system that COMMAND writes to can reject requests with an older one.

    If the lock is lost, COMMAND and its child processes get SIGTERM, and SIGKILL ten seconds later. The exit code is
    then 1. They also get any SIGTERM, SIGHUP or SIGQUIT, and keep the lock until they end.
    """
    from raftkv.cli.printers import printer

    if hint := _hint(settings.program, arguments):
        click.echo(f'note: this takes a lock named "{arguments[0]}"; {hint}', err=True)
    show = printer(settings, "get")
    with client_of(settings) as client:
        held = client.lock(os.fsencode(arguments[0]), ttl=ttl if ttl > 0 else DEFAULT_TTL_S)
        try:
            with interruptible():
                held.acquire()
                answer = call(settings, paths.RANGE, key=held.key)
                if not answer.kvs:
                    raise Failure("lock lost on init")
                if len(arguments) > 1:
                    run_holding(held, answer.header.revision, arguments[1:])
                    return
                answer.kvs[0].ClearField("value")  # Scripts expect etcdctl's empty line, not the holder's signature.
                show(answer)
                held.lost.wait()
        except Interrupted:
            if not held.is_held:
                raise Failure("context canceled") from None
            held.release()
        else:
            raise Failure("session expired")


def _hint(program: str, arguments: Sequence[str]) -> str:
    """Name the right command if a lock's name looks like a subcommand. Scripts may use such names, so it is no error."""
    match arguments:
        case ["list" | "ls"]:
            return f"`{program} locks` lists locks"
        case ["release" | "unlock", name] if not shutil.which(name):
            return f"`{program} locks release {name}` frees a lock"
    return ""


def run_holding(held: Lock, revision: int, command: Sequence[str]) -> None:
    """Run a command while the lock is held, and release the lock afterwards.

    Raises:
        CommandFailed: the command has failed. The exception has the exit code of the command, even if the lock could
            not be released.
        Failure: the command could not be started, or the lock was lost.
        RequestError: the command succeeded, but the lock could not be released.
    """
    sys.stdout.flush()
    with undisturbed() as signals, _bystander() as bystander:
        variables = {b"ETCD_LOCK_KEY": held.key, b"ETCD_LOCK_REV": b"%d" % revision}
        failed = _failure_of(command, variables, held, partial(_next_signal, signals, bystander))
        if held.lost.is_set():
            failed = Failure(LOST)
        try:
            held.release()
        except RequestError as error:
            if failed is None:
                raise
            click.echo(f"the lock was not released: {error}", err=True)
    if failed is not None:
        raise failed


@contextmanager
def _bystander() -> Iterator[subprocess.Popen[bytes]]:
    """Yield an idle child process. If a signal ends it, the signal was sent to the command, too."""
    idle = [sys.executable, "-I", "-S", "-c", "import os; os.read(0, 1)"]
    with subprocess.Popen(idle, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:  # noqa: S603 - constant
        yield process


def _next_signal(signals: set[int], bystander: subprocess.Popen[bytes]) -> signal.Signals | None:
    """Remove one of `PASSED_ON` from `signals`, and return it if the command still has to get it.

    systemd and `timeout` signal all processes themselves. A second signal would interrupt the command's cleanup.
    """
    number = next((one for one in PASSED_ON if one in signals), None)
    if number is None:
        return None
    if bystander.returncode is None:
        with suppress(subprocess.TimeoutExpired):
            if -bystander.wait(BYSTANDER_S) in PASSED_ON:
                signals.clear()  # systemd can send SIGHUP together with SIGTERM.
                return None
    signals.remove(number)
    return number


def _failure_of(
    command: Sequence[str], variables: dict[bytes, bytes], held: Lock, next_signal: Callable[[], signal.Signals | None]
) -> Failure | None:
    try:
        process = subprocess.Popen(  # noqa: S603 - asked for
            list(command), env=dict(os.environb) | variables, stdin=subprocess.DEVNULL
        )
    except FileNotFoundError:
        quoted = goformat.quote(os.fsencode(command[0])).decode()
        return Failure(f"exec: {quoted}: executable file not found in $PATH")
    except OSError as error:
        return Failure(f"fork/exec {command[0]}: {(error.strerror or str(error)).lower()}")
    status = _supervise(process, held, next_signal)
    if status < 0:
        return CommandFailed(f"signal: {(signal.strsignal(-status) or str(-status)).lower()}", KILLED)
    return CommandFailed(f"exit status {status}", status) if status else None


def _supervise(process: subprocess.Popen[bytes], held: Lock, next_signal: Callable[[], signal.Signals | None]) -> int:
    """Wait until the command, and each of its processes that was told to end, has ended. Returns its status.

    The command stays in this process group, so that Ctrl-C reaches it, and it can ask for passwords on the terminal.
    """
    ending = [ProcessRef.of(process.pid)]
    kill_at: float | None = None
    while process.poll() is None or any(one.alive for one in ending):
        if kill_at is None and held.lost.is_set():
            kill_at = time.monotonic() + KILL_AFTER_S
            ending = _signal_families(ending, signal.SIGTERM)
            with suppress(OSError):  # The network failure that cost the lock can also have ended an SSH session.
                click.echo("the lock is lost, so the command is ended", err=True)
        elif number := next_signal():
            ending = _signal_families(ending, number)
        if kill_at is not None and time.monotonic() >= kill_at:
            kill_at = math.inf
            ending = _signal_families(ending, signal.SIGKILL)
        if process.returncode is not None:
            time.sleep(POLL_INTERVAL_S)
        with suppress(subprocess.TimeoutExpired):
            process.wait(POLL_INTERVAL_S)
    return process.returncode


def _signal_families(heads: Sequence[ProcessRef], number: signal.Signals) -> list[ProcessRef]:
    """Signal processes and their descendants, because a shell passes no signal on. Returns all of them."""
    found: dict[ProcessRef, None] = {}
    for head in heads:
        if head not in found and head.alive:
            found |= dict.fromkeys(family_of(head.pid))
    for one in found:
        with suppress(PermissionError):  # `sudo` signals its own command.
            one.send(number)
    return list(found)
