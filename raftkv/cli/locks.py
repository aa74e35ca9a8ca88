"""`raftkv locks`: lists locks, semaphores and elections with their holders and waiters, and frees a holder.

`ContenderInfo` describes a holder or a waiter, not a member of the cluster. `kv._sender` sends the requests of a client.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import asdict, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Final

import click

from raftkv.cli.clients import client_of
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Settings, wants_json
from raftkv.cli.tables import cut, echo_json, echo_table, printable
from raftkv.errors import PermissionDenied

if TYPE_CHECKING:
    from raftkv.client.coordination.lock_listing import ContenderInfo, LockInfo
    from raftkv.client.sending import Requester

HEADINGS: Final = ("NAME", "KIND", "STATE", "PROCESS", "FOR", "LEASE", "VALUE")
LIST_EXAMPLES = """
raftkv locks                                    all locks, semaphores and elections
raftkv locks list locks/ -w json                those below a prefix, as one JSON object per line
"""
RELEASE_EXAMPLES = """
raftkv locks release locks/deploy
raftkv locks release locks/deploy 694d81417acd4754      only if this lease still holds it
"""

locks = LazyGroup(
    "locks",
    help="List locks, semaphores and elections, or free a holder. Without a command, list all.",
    examples=LIST_EXAMPLES + RELEASE_EXAMPLES.lstrip(),
    default="list",
)


@locks.subcommand("list", "List the holders, and the waiters in order.", examples=LIST_EXAMPLES)
@positional_args("[PREFIX]", "locks list takes one prefix, or none for all locks")
def locks_list(settings: Settings, arguments: tuple[str, ...]) -> None:
    """List locks, semaphores and elections with their holders, and their waiters in order. A free lock has no keys, and
    is not listed.

    FOR is how long a process has held or waited, by its host's clock and this one's. Go programs record neither their
    process, nor the time, nor the slots of a semaphore.
    """
    is_json = wants_json(settings)

    from raftkv.cli.concurrent_reads import read_each
    from raftkv.client.coordination.lock_listing import describe, find_locks, read_lock
    from raftkv.client.threads.forwarding import finished

    async def read(sender: Requester, name: bytes) -> LockInfo | None:
        items = known[name]
        return await (read_lock(sender, name) if items is None else describe(sender, name, items, len(items)))

    with client_of(settings) as kv:
        try:
            known = finished(find_locks(kv._sender, *map(os.fsencode, arguments)))
        except PermissionDenied:
            advice = f'use "{settings.program} locks list PREFIX" with keys that you may read'
            raise Failure(f"permission denied: {advice}") from None
        found = filter(None, read_each(kv, read, list(known)))
        if is_json:
            for lock in found:
                echo_json(asdict(lock))
        else:
            echo_table(HEADINGS, (row for lock in found for row in _rows(lock)), "no lock is held")


@locks.subcommand("release", "Take a lock from its holder.", examples=RELEASE_EXAMPLES)
@positional_args("NAME [LEASE]", "locks release takes the name of a lock, and optionally the lease of its holder")
def locks_release(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Take a lock, a slot or a leadership from its holder, and pass it to the first waiter. If a semaphore or a
    shared lock has several holders, LEASE must choose one.

    The holder is not stopped: a Python program gets LeaseLost, and its fenced writes fail. The session of a Go program
    ends, unless its lease has other keys.
    """
    is_json, name = wants_json(settings), os.fsencode(arguments[0])

    from raftkv.client.coordination.lock_listing import read_lock, release
    from raftkv.client.threads.forwarding import finished

    with client_of(settings) as kv:
        lock = finished(read_lock(kv._sender, name))
    if lock is None:
        raise Failure(f'"{printable(arguments[0])}" is not held; "{settings.program} locks" lists the names')
    holder = _chosen(lock, *arguments[1:])
    with client_of(replace(settings, namespace="")) as whole:  # The holder's lease can have keys outside the namespace.
        if not finished(release(whole._sender, os.fsencode(settings.namespace) + name, holder)):
            raise Failure(f'{_called(holder)} has just left "{printable(lock.name)}"; nothing was changed')
    if is_json:
        echo_json({"name": lock.name, "released": asdict(holder)})
    else:
        click.echo(f'released "{printable(lock.name)}" from {_called(holder)}')


def _chosen(lock: LockInfo, lease: str | None = None) -> ContenderInfo:
    chosen = [one for one in lock.holders if lease is None or one.lease == lease.lower().lstrip("0")]
    if len(chosen) == 1:
        return chosen[0]
    problem = "has several holders" if lease is None else f'is not held by the lease "{printable(lease)}"'
    raise Failure(f'"{printable(lock.name)}" {problem}; allowed leases: {", ".join(one.lease for one in lock.holders)}')


def _called(member: ContenderInfo) -> str:
    return f"{printable(member.process)} (lease {member.lease})" if member.process else f"lease {member.lease}"


def _rows(lock: LockInfo) -> Iterator[tuple[object, ...]]:
    kind = f"semaphore({lock.slots})" if lock.kind == "semaphore" else lock.kind
    has_readers = any(one.is_shared for one in (*lock.holders, *lock.waiters))
    holding = [("leads" if lock.kind == "election" else "holds", one) for one in lock.holders]
    for state, one in (*holding, *((f"waits({place})", one) for place, one in enumerate(lock.waiters, 1))):
        duration = None if one.duration_s is None else timedelta(seconds=int(one.duration_s))
        mode = "shared" if one.is_shared else "exclusive" if has_readers else ""
        yield lock.name, kind, state, one.process, duration, one.lease, cut(one.value or mode)
