"""`raftkv elect`: takes part in an election until a signal arrives, or shows the leaders of an election."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli.answers import call
from raftkv.cli.clients import client_of
from raftkv.cli.etcdctl.holding import read_own_key
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Integer, Settings, flag
from raftkv.cli.signals import DEFAULT_TTL_S, Interrupted, interruptible
from raftkv.pb import paths

if TYPE_CHECKING:
    from raftkv.client import Client, Election

EXAMPLES = """
raftkv elect primary 10.0.0.7:5432              wait to be elected, and lead until Ctrl-C
raftkv elect -l primary                         show the current leader and all later ones
"""


@command("elect", examples=EXAMPLES)
@positional_args("NAME [PROPOSAL]", "elect takes one election name argument and an optional proposal argument")
@flag("-l", "--listen", help="Show the leaders of the election without taking part in it.")
@click.option(
    "--ttl",
    type=Integer(minimum=1),
    default=str(DEFAULT_TTL_S),
    help="Number of seconds after which the next candidate leads if the leader dies (TTL of its lease).",
)
def elect(settings: Settings, arguments: tuple[str, ...], listen: bool, ttl: int) -> None:
    """Take part in the election NAME with the value PROPOSAL, and lead until Ctrl-C once elected. With -l, show the
    proposals of the current leader and all later ones.
    """
    if len(arguments) == 1 and not listen:
        raise bad_arguments("no proposal argument but -l not set")
    if len(arguments) == 2 and listen:
        raise bad_arguments("proposal given but -l is set")

    from raftkv.cli.printers import printer

    show = printer(settings, "get")
    with client_of(settings) as client:
        election = client.election(os.fsencode(arguments[0]), ttl=ttl)
        if listen:
            # Check that a server answers, because the wait for the first leader of the election has no time limit.
            call(settings, paths.RANGE, key=os.fsencode(arguments[0]) + b"/")
            _listen(settings, election, show)
        else:
            _lead(client, election, ttl, os.fsencode(arguments[1]), show)


def _listen(settings: Settings, election: Election, show: Callable[[Any], None]) -> None:
    from raftkv.pb import mvcc_pb2, rpc_pb2

    last_key = b""
    try:
        with interruptible():
            for item in election.observe():
                answer = rpc_pb2.RangeResponse(header=call(settings, paths.RANGE, key=item.key).header)
                if item.key == last_key:  # The same leader has changed its proposal.
                    answer.header.revision = item.mod_revision
                last_key = item.key
                answer.kvs.append(
                    mvcc_pb2.KeyValue(
                        key=item.key,
                        value=item.value,
                        create_revision=item.create_revision,
                        mod_revision=item.mod_revision,
                        version=item.version,
                        lease=item.lease,
                    )
                )
                show(answer)
    except Interrupted:
        return


def _lead(client: Client, election: Election, ttl: int, proposal: bytes, show: Callable[[Any], None]) -> None:
    try:
        with interruptible():
            election.campaign(proposal)
            show(read_own_key(client, election.key, ttl))
            election.lost.wait()
    except Interrupted:
        if not election.is_leader:
            raise Failure("context canceled") from None
        election.resign()
    else:
        raise Failure("elect: session expired")
