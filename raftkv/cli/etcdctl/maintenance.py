"""`raftkv alarm list|disarm` and `raftkv defrag`: show and clear alarms, and defragment databases."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import click

from raftkv.cli.answers import call, show_answer
from raftkv.cli.clients import caller_of
from raftkv.cli.etcdctl.endpoint import CLUSTER, endpoints_of
from raftkv.cli.exits import AlreadyReported
from raftkv.cli.goformat import duration
from raftkv.cli.lazy import LazyGroup, command, positional_args
from raftkv.cli.options import Settings
from raftkv.errors import Outcome, RequestError
from raftkv.pb import paths, rpc_pb2

LIST_EXAMPLES = "raftkv alarm list\n"
DISARM_EXAMPLES = "raftkv alarm disarm\n"
DEFRAG_EXAMPLES = """
raftkv defrag                                   the servers in --endpoints
raftkv defrag --cluster                         all members, one after the other
raftkv defrag --cluster --command-timeout 1m    allow more time for large databases
raftkv defrag --data-dir n1.raftkv              the data directory of a stopped server
"""

alarm = LazyGroup(
    "alarm",
    help="List and clear alarms.",
    examples=LIST_EXAMPLES + DISARM_EXAMPLES,
)


@alarm.subcommand("list", "List active alarms.", examples=LIST_EXAMPLES)
@positional_args("", "alarm list command accepts no arguments")
def alarm_list(settings: Settings) -> None:
    """List the active alarms (NOSPACE or CORRUPT), and the member that has raised each of them."""
    show_answer(settings, "alarm", paths.ALARM)


@alarm.subcommand("disarm", "Clear all alarms.", examples=DISARM_EXAMPLES)
@positional_args("", "alarm disarm command accepts no arguments")
def alarm_disarm(settings: Settings) -> None:
    """Clear all active alarms, and print them. A node raises an alarm again if its cause remains."""
    from raftkv.cli.printers import printer

    show = printer(settings, "alarm")
    ended = rpc_pb2.AlarmResponse()
    with caller_of(settings) as caller:
        for one in caller.call(paths.ALARM).alarms:
            request = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=one.memberID, alarm=one.alarm
            )
            ended.alarms.extend(caller.call(paths.ALARM, request).alarms)
    show(ended)


@command("defrag", examples=DEFRAG_EXAMPLES, shared_options=CLUSTER)
@positional_args("")  # Extra arguments are ignored, as in etcdctl.
@click.option(
    "--data-dir", default="", metavar="DIR", help="Defragment the database in this data directory of a stopped server."
)
def defrag(ctx: click.Context, data_dir: str) -> None:
    """Defragment the database of each server in turn: return its free pages to the file system.

    A server answers no requests meanwhile, so a leader transfers its leadership first. If a server does not finish
    within --command-timeout, the remaining ones are left out.
    """
    if data_dir:
        from raftkv.offline.restoring import defragment_data_dir

        defragment_data_dir(Path(data_dir))
        return
    settings = endpoints_of(ctx)
    failures = 0
    for done, address in enumerate(settings.endpoints, 1):
        began = time.monotonic()
        try:
            call(replace(settings, endpoints=(address,)), paths.DEFRAGMENT)
        except RequestError as error:
            took = duration(time.monotonic() - began)
            click.echo(f"Failed to defragment etcd member[{address}]. took {took}. ({error.message})", err=True)
            failures += 1
            rest = ", ".join(settings.endpoints[done:])
            # After a timeout, the server might still be defragmenting. Blocking a second server as well could cost the
            # quorum.
            if rest and error.outcome is Outcome.UNKNOWN:
                click.echo(
                    f"left out, because {address} might not have finished: {rest}; allow more time with --command-timeout",
                    err=True,
                )
                break
        else:
            took = duration(time.monotonic() - began)
            click.echo(f"Finished defragmenting etcd member[{address}]. took {took}")
    if failures:
        raise AlreadyReported
