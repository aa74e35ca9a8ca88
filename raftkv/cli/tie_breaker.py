"""`raftkv tie-breaker show|set|remove`: manages the external record that lets half of the members continue alone."""

from __future__ import annotations

import json

import click

from raftkv.cli.answers import call
from raftkv.cli.exits import Exit
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Settings, wants_json
from raftkv.pb import paths

EXAMPLES = """
raftkv tie-breaker show
raftkv tie-breaker set http://10.0.0.9:2379     a key in another etcd or raftkv cluster
raftkv tie-breaker set s3://backups/raftkv      an object in S3, or in a compatible server with conditional writes
raftkv tie-breaker set file:///mnt/ties         a directory that all members have mounted
raftkv tie-breaker remove
"""

tie_breaker = LazyGroup(
    "tie-breaker",
    help="Manage the tie-breaker, which lets half of the members continue when the other half fails.",
    examples=EXAMPLES,
)


@tie_breaker.subcommand(
    "show",
    "Show the tie-breaker record, and which members could take over if half of the members failed.",
    examples="raftkv tie-breaker show\nraftkv tie-breaker show -w json\n",
)
@positional_args("", "tie-breaker show needs no argument")
def show(ctx: click.Context, settings: Settings) -> None:
    """Show the tie-breaker record, which members can read it, and which could take over if half of them failed.

    The exit code is 1 if there is no record, if a member cannot read or write it, or if it has a later term than the cluster.
    """
    is_json = wants_json(settings)

    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.diagnosis.doctor.tie_breaker import described, described_as_json

    with Reports(settings) as reports:
        cluster = reports.ask()  # The status of all members, as `raftkv doctor` gets it.
    state = described_as_json(cluster)
    click.echo(json.dumps(state) if is_json else "\n".join(described(cluster)))
    is_usable = state["address"] and not state["troubles"] and not state["is_of_later_term"]
    ctx.exit(Exit.OK if is_usable else Exit.FAILED)


@tie_breaker.subcommand(
    "set",
    "Create a new tie-breaker record, and use it from now on.",
    examples="raftkv tie-breaker set http://10.0.0.9:2379\n",
)
@positional_args("URL", "tie-breaker set needs one URL")
def set_record(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Create a new tie-breaker record at URL, and use it from now on.

    URL is http(s)://HOST:PORT,...[/KEY], s3://BUCKET/NAME or file:///DIRECTORY. Every member must be able to reach this
    URL. If the URL needs credentials, set them with flags of each member (see `raftkv serve --help`).
    """
    from raftkv.net.tie_breaker_address import parse_tie_breaker

    parse_tie_breaker(arguments[0], flag="URL")
    _send(settings, arguments[0])


@tie_breaker.subcommand(
    "remove",
    "Stop using the tie-breaker, so that the cluster needs a majority of its members again.",
    examples="raftkv tie-breaker remove\n",
)
@positional_args("", "tie-breaker remove needs no argument")
def remove(settings: Settings) -> None:
    """Stop using the tie-breaker record. To run this command, a majority of the members must be available."""
    _send(settings, "")


def _send(settings: Settings, address: str) -> None:
    is_json = wants_json(settings)
    call(settings, paths.SET_TIE_BREAKER, address=address)
    state = {"address": address}
    text = f"the tie-breaker record is at {address}" if address else "there is no tie-breaker any more"
    click.echo(json.dumps(state) if is_json else text)
