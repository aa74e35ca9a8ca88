"""The steps of `raftkv lock` and `raftkv elect` once they are the owner: reading their key, and running a command.

A *guard* is a helper process that ends the command before the lock expires, even if this process dies
(`raftkv.system.guard`). An `CommandResult` describes how the command has ended. The *notice* is the time from its SIGTERM to
the expiry.
"""

from __future__ import annotations

import errno
import math
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli import goformat
from raftkv.cli.exits import Failure
from raftkv.cli.signals import DEFAULT_TTL_S

if TYPE_CHECKING:
    from raftkv.client import Client, Lock
    from raftkv.system.guard.wrapper import CommandResult, Guard

KILLED = 255
"""Exit code if a signal has ended the command."""
NOTICE_SHARE = 1 / 4
"""The command gets SIGTERM when this share of the TTL is left."""
KILL_MARGIN_S = 0.25
"""It gets SIGKILL when this time is left, which covers the guard's polling and the work of the kernel."""
RENEWALS_PER_TTL = 12
"""With these, the command outlasts an outage of two thirds of the TTL in spite of the notice, like any other holder."""


class CommandFailed(Failure):
    """The command that ran while the lock was held has failed with an exit code other than 0."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self._status = status

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # As in Failure.
        return self._status


def say(line: str) -> None:
    """Write a line to stderr, if possible. The network failure that costs a lock can also end an SSH session."""
    with suppress(OSError):
        click.echo(line, err=True)


def read_own_key(client: Client, key: bytes, ttl: int) -> Any:
    """Return etcd's response to a get. A new connection would first try the member whose failure made us the owner."""
    from raftkv.client.operation import Kind, Operation
    from raftkv.client.threads.forwarding import finished
    from raftkv.pb import paths, rpc_pb2

    kind = Kind(name="range", path=paths.RANGE, parse=rpc_pb2.RangeResponse.FromString, reads=True)
    get = Operation(kind, rpc_pb2.RangeRequest(key=key).SerializeToString(), lambda response: response)
    return finished(client._sender.send(get, max(min(ttl, DEFAULT_TTL_S), client._sender.timeout)))


def run_command(
    guard: Guard,
    held: Lock,
    command: Sequence[str],
    *,
    grace_max_s: float = math.inf,
    on_lost: Callable[[], object],
) -> CommandResult:
    """Run a command, which gets SIGTERM and at most `grace_max_s` later SIGKILL, both before the lock can expire."""
    from raftkv.client.coordination.contender_sync import ownership_of

    ownership = ownership_of(held)
    notice_s = min(ownership.granted_ttl * NOTICE_SHARE, grace_max_s + KILL_MARGIN_S)
    grace_s = max(notice_s - KILL_MARGIN_S, notice_s / 2)
    environment = dict(os.environb) | {
        b"RAFTKV_FENCING_TOKEN": b"%d" % held.fencing_token,
        b"ETCD_LOCK_KEY": held.key,
        b"ETCD_LOCK_REV": b"%d" % ownership.entry.seen_at,
    }
    sys.stdout.flush()
    return guard.run(
        command, environment, left_s=lambda: ownership.remaining() - notice_s, grace_s=grace_s, on_lost=on_lost
    )


def failure_of(command: Sequence[str], ending: CommandResult) -> Failure | None:
    """Return the error for the end of a command, in the words of etcdctl; None if it has succeeded."""
    status = ending.status
    if ending.errno:
        return not_started(command[0], ending.errno)
    if status < 0:
        return CommandFailed(f"signal: {(signal.strsignal(-status) or str(-status)).lower()}", KILLED)
    return CommandFailed(f"exit status {status}", status) if status else None


def not_started(program: str, number: int) -> Failure:
    """Return the error for a program that cannot be started, by its errno."""
    if number == errno.ENOENT:
        return Failure(f"exec: {goformat.quote(os.fsencode(program)).decode()}: executable file not found in $PATH")
    return Failure(f"fork/exec {program}: {os.strerror(number).lower()}")
