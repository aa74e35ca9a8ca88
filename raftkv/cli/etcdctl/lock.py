"""`raftkv lock`: holds a lock while a command runs, or until a signal arrives."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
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

if TYPE_CHECKING:
    from raftkv.client import Lock

EXAMPLES = """
raftkv lock deploy                              hold the lock until Ctrl-C
raftkv lock deploy make deploy                  hold the lock while `make deploy` runs; exit with its exit code
raftkv lock deploy -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'
"""
KILLED = 255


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
    """
    from raftkv.cli.printers import printer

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


def run_holding(held: Lock, revision: int, command: Sequence[str]) -> None:
    """Run a command while the lock is held, and release the lock afterwards.

    Raises:
        CommandFailed: the command has failed. The exception has the exit code of the command, even if the lock could
            not be released.
        Failure: the command could not be started.
        RequestError: the command succeeded, but the lock could not be released.
    """
    sys.stdout.flush()
    with undisturbed():
        failed = _failure_of(command, {b"ETCD_LOCK_KEY": held.key, b"ETCD_LOCK_REV": b"%d" % revision})
        if held.lost.is_set():
            click.echo("the lock was lost while the command ran", err=True)
        try:
            held.release()
        except RequestError as error:
            if failed is None:
                raise
            click.echo(f"the lock was not released: {error}", err=True)
    if failed is not None:
        raise failed


def _failure_of(command: Sequence[str], variables: dict[bytes, bytes]) -> Failure | None:
    try:
        status = subprocess.run(  # noqa: S603 - asked for
            list(command), env=dict(os.environb) | variables, stdin=subprocess.DEVNULL, check=False
        ).returncode
    except FileNotFoundError:
        quoted = goformat.quote(os.fsencode(command[0])).decode()
        return Failure(f"exec: {quoted}: executable file not found in $PATH")
    except OSError as error:
        return Failure(f"fork/exec {command[0]}: {(error.strerror or str(error)).lower()}")
    if status < 0:
        return CommandFailed(f"signal: {(signal.strsignal(-status) or str(-status)).lower()}", KILLED)
    return CommandFailed(f"exit status {status}", status) if status else None
