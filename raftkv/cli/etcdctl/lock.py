"""`raftkv lock`: holds a lock while a command runs, or until a signal arrives.

A *guard* is a helper process that ends the command before the lock expires, even if this process dies
(`raftkv.system.guard`).
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import client_of
from raftkv.cli.etcdctl.holding import RENEWALS_PER_TTL, failure_of, read_own_key, run_command, say
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Integer, Settings, flag
from raftkv.cli.signals import DEFAULT_TTL_S, Interrupted, interruptible
from raftkv.errors import RequestError
from raftkv.system.first_process import reap_orphans
from raftkv.system.guard.wrapper import Guard

if TYPE_CHECKING:
    from raftkv.client import Lock

EXAMPLES = """
raftkv lock deploy                              hold the lock until Ctrl-C
raftkv lock deploy make deploy                  hold the lock while `make deploy` runs; exit with its exit code
raftkv lock deploy -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'
raftkv lock --service web -- gunicorn app:app   on every host: one runs the server, and the others are standbys
raftkv lock --service --kill-mode mixed jobs -- celery -A tasks worker
"""
KILL_AFTER_S = 10.0
"""Longest time between SIGTERM and SIGKILL. If the lock's key was deleted, a successor already runs meanwhile."""
LOST = "the lock was lost while the command ran"


@command("lock", examples=EXAMPLES)
@positional_args("NAME [COMMAND [ARG]...]", "lock takes a lock name argument and an optional command to execute")
@click.option(
    "--ttl",
    type=Integer(minimum=-(2**63)),
    default="10",
    help="Number of seconds after which the lock is released if its holder dies (TTL of its lease).",
)
@flag("--service", help="Run one active instance of COMMAND among all hosts, and be a standby without the lock.")
@click.option(
    "--kill-mode",
    type=click.Choice(["control-group", "mixed"]),
    help="With --service, which processes get the signal to stop: all at once (control-group, the default), or only "
    "COMMAND, and the others when it has ended (mixed). Worker pools such as Celery need mixed.",
)
def lock(settings: Settings, arguments: tuple[str, ...], ttl: int, service: bool, kill_mode: str | None) -> None:
    """Acquire a distributed lock. Waiting clients get it in the order of their requests.

    The lock is held while COMMAND runs, or else until Ctrl-C. Write `--` before a COMMAND that has flags. Its
    environment contains RAFTKV_FENCING_TOKEN, which increases with every new holder, so a system that COMMAND writes to
    can reject requests with an older one. It also contains etcdctl's ETCD_LOCK_KEY and ETCD_LOCK_REV.

    COMMAND and its child processes end before the lock can expire: they get SIGTERM when a quarter of the TTL is left,
    and SIGKILL just before its end. They also get both if the lock is taken away or this program dies.

    Without --service, they have at most ten seconds to stop, and the exit code is then 1. They also get any SIGTERM,
    SIGHUP or SIGQUIT, and keep the lock until they end. Only COMMAND gets SIGUSR1 and SIGUSR2.

    With --service, SIGTERM and SIGINT stop all processes of COMMAND. Only COMMAND gets the other signals.
    """
    from raftkv.cli.printers import printer
    from raftkv.client import Lock

    if service and len(arguments) == 1:
        raise bad_arguments("--service needs a command: lock --service NAME -- COMMAND")
    if kill_mode and not service:
        raise bad_arguments("--kill-mode needs --service")
    if hint := _hint(settings.program, arguments):
        click.echo(f'note: this takes a lock named "{arguments[0]}"; {hint}', err=True)
    show = printer(settings, "get")
    ttl = ttl if ttl > 0 else DEFAULT_TTL_S
    reap_orphans()
    with client_of(settings) as client:
        if service:
            from raftkv.cli.etcdctl.service import Service

            Service(client, arguments[0], arguments[1:], ttl, is_mixed=kill_mode == "mixed").run()
            return
        name, sender = os.fsencode(arguments[0]), client._sender
        held = Lock(sender.runner, name, ttl, timeout=sender.timeout, wait=None, renewals_per_ttl=RENEWALS_PER_TTL)
        try:
            with interruptible():
                if len(arguments) > 1:
                    with Guard(is_service=False) as guard:
                        held.acquire()
                        run_holding(held, guard, arguments[1:])
                    return
                held.acquire()
                answer = read_own_key(client, held.key, ttl)
                if not answer.kvs:
                    raise Failure("lock lost on init")
                # Scripts expect etcdctl's empty line, not a description of the holder.
                answer.kvs[0].ClearField("value")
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


def run_holding(held: Lock, guard: Guard, command: Sequence[str]) -> None:
    """Run a command while the lock is held, and release the lock afterwards.

    Raises:
        CommandFailed: the command has failed. The exception has the exit code of the command, even if the lock could
            not be released.
        Failure: the command could not be started, or the lock was lost.
        RequestError: the command succeeded, but the lock could not be released.
    """
    guard.wait_until_ready()
    with guard.passing_signals():
        ending = run_command(
            guard,
            held,
            command,
            grace_max_s=KILL_AFTER_S,
            on_lost=lambda: say("the lock is lost, so the command is ended"),
        )
        failed = Failure(LOST) if ending.is_lost or held.lost.is_set() else failure_of(command, ending)
        try:
            held.release()
        except RequestError as error:
            if failed is None:
                raise
            say(f"the lock was not released: {error}")
    if failed is not None:
        raise failed
