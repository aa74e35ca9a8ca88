"""`raftkv cluster-size`: shows or sets the number of voters, and when a spare replaces a lost one.

A *spare* is a learner that is promoted automatically. Its vote is *held back* if the promotion would let the loss of
one availability zone stop the cluster.
"""

from __future__ import annotations

import json
from contextlib import suppress

import click

from raftkv.cli.answers import call
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.goformat import duration
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Duration, Settings, wants_json
from raftkv.pb import paths

EXAMPLES = """
raftkv cluster-size                             show the number of voting members
raftkv cluster-size 3                           keep three voting members; all others are spares
raftkv cluster-size 5 --replace-after 10m       replace a voter that has not answered for ten minutes
raftkv cluster-size 0                           keep no fixed number: promote members with `raftkv member promote`
"""


@command("cluster-size", examples=EXAMPLES)
@positional_args("[VOTERS]", "cluster-size takes one number of voters")
@click.option(
    "--replace-after",
    "replace_after_s",
    type=Duration(zero=True),
    default=None,
    metavar="DURATION",
    help="If a voter does not answer for this long, a spare member replaces it; 0: never.",
)
def cluster_size(settings: Settings, arguments: tuple[str, ...], replace_after_s: float | None) -> None:
    """Show or set the number of voting members that the cluster keeps.

    Additional members are spares, which have the data but do not vote. If the cluster has too few voters, a spare that
    has caught up with the leader becomes a voter. If a voter has not answered for longer than --replace-after, a spare
    replaces it. A voter that returns after it was replaced becomes a spare.

    With zones, the number is an upper limit: a vote is held back if the loss of one zone would otherwise stop the cluster.
    """
    is_json = wants_json(settings)

    from raftkv.config import REPLACE_AFTER_S, VOTERS_MAX
    from raftkv.pb.settings_pb2 import ClusterSettings

    wanted = ClusterSettings()
    if arguments:
        if not arguments[0].isdecimal() or int(arguments[0]) > VOTERS_MAX:
            raise bad_arguments(f'"{arguments[0]}" is not a number of voters; allowed: 0 to {VOTERS_MAX}')
        wanted.voters = int(arguments[0])
    if replace_after_s is not None:
        wanted.replace_after_ms = round(replace_after_s * 1000)
    is_change = bool(wanted.ListFields())
    answer = call(settings, paths.SETTINGS_CHANGE, fields=wanted) if is_change else call(settings, paths.SETTINGS_GET)
    found = answer.settings
    after_s = found.replace_after_ms / 1000 if found.HasField("replace_after_ms") else REPLACE_AFTER_S
    names, note = _held_back(settings) if found.voters else ([], "")
    if is_json:
        held = {"held_back": names} if names else {}
        click.echo(json.dumps({"voters": found.voters, "replace_after_s": after_s, **held}))
    elif names:
        click.echo(f"up to {described(found.voters, after_s)}\n{note}")
    else:
        click.echo(described(found.voters, after_s))


def _held_back(settings: Settings) -> tuple[list[str], str]:
    """Return the names of the spares whose votes are held back, and the explanation for them."""
    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.diagnosis.doctor.spares import WHY_HELD_BACK, held_back, spares_of

    # The command has succeeded, even if this user may not read the members' status reports.
    with suppress(Failure), Reports(settings) as reports:
        cluster = reports.ask()
        return cluster.names(spares_of(cluster).held_back), f"{held_back(cluster)}; {WHY_HELD_BACK}"
    return [], ""


def described(voters: int, replace_after_s: float) -> str:
    """Describe in one line how many members vote, and when a spare member replaces a voter."""
    if not voters:
        return "the number of voters is not set: a member votes when it joins, or when it is promoted"
    kept = f"{voters} {'member votes' if voters == 1 else 'members vote'}, all others are spares"
    if not replace_after_s:
        return f"{kept}; lost voters are not replaced"
    return f"{kept}; a spare replaces a voter that has been gone for {duration(replace_after_s)}"
