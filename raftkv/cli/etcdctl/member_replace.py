"""`raftkv member replace`: removes a failed member and adds a new one in one step."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from shlex import quote

import click

from raftkv.cli.clients import caller_of
from raftkv.cli.etcdctl.member import checked_urls, id_of, remind_of_zone, warn_of_plain_urls
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Duration, Settings
from raftkv.errors import (
    LEARNER_NOT_READY,
    NOT_A_LEARNER,
    DeadlineExceeded,
    FailedPrecondition,
    RequestError,
    Unavailable,
)
from raftkv.net.addresses import parse_url
from raftkv.net.caller import Caller
from raftkv.pb import paths, rpc_pb2
from raftkv.version import LEARNERS_MAX

EXAMPLES = """
raftkv member replace n3                        the new member has the same name and peer URLs
raftkv member replace n3 --name n4 --peer-urls=http://10.0.0.4:2380
raftkv member replace n3 --wait 5m              wait up to five minutes until the new member votes
raftkv member replace s1 --learner              the new member does not vote
"""
RECHECK_INTERVAL_S = 1.0


@command("replace", examples=EXAMPLES)
@positional_args("NAME|MEMBER_ID", "member name or ID is not provided")
@click.option(
    "--name", default="", metavar="NAME", help="Name of the new member.  [default: the name of the old member]"
)
@click.option(
    "--peer-urls",
    default="",
    metavar="URLS",
    help="Peer URLs of the new member.  [default: the peer URLs of the old member]",
)
@click.option(
    "--wait",
    "wait_s",
    type=Duration(),
    default=None,
    help="Add the new member as a learner, wait up to this time until it has caught up, and promote it to a voter.",
)
@click.option("--learner", is_flag=True, help="Add the new member as a learner, and do not promote it.")
def member_replace(
    settings: Settings, arguments: tuple[str, ...], name: str, peer_urls: str, wait_s: float | None, learner: bool
) -> None:
    """Replace a member by a new one, and print the settings with which to start it.

    Start it with an empty data directory: it cannot use the old member's data. With --wait, it is added as a learner,
    and becomes a voter as soon as it has caught up.
    """
    from raftkv.cli.printers import MemberAdded, MemberChanged, printer

    if learner and wait_s is not None:
        raise bad_arguments("--wait promotes the new member, and --learner does not; allowed: one of them")
    learner_flag = "--learner" if learner else "" if wait_s is None else "--wait"
    show_removed, show_added = printer(settings, "member_remove"), printer(settings, "member_add")
    with caller_of(settings) as caller:
        listed = caller.call(paths.MEMBER_LIST, linearizable=True)
        members = listed.members
        node = id_of(arguments[0], members)
        old = next((one for one in members if one.ID == node), None)
        if old is None:
            raise bad_arguments(f"{arguments[0]!r} is not a member")
        urls = list(old.peerURLs)
        if peer_urls:  # The member list contains peer URLs in the normalized form that `parse_url` returns.
            urls = [parse_url(url, flag="--peer-urls") for url in checked_urls(peer_urls)]
        new_name = name or old.name or arguments[0]
        others = [one for one in members if one.ID != old.ID]
        learners_max = LEARNERS_MAX if listed.clusterVersion else 1  # etcd reports no cluster version.
        _refuse_what_could_not_be_added(urls, others, learner_flag, learners_max)
        removed = caller.call(paths.MEMBER_REMOVE, ID=old.ID)
        try:
            added = caller.call(paths.MEMBER_ADD, peerURLs=urls, isLearner=bool(learner_flag))
        except RequestError as error:
            rest = f"raftkv member add {quote(new_name)} --peer-urls={','.join(urls)}{' --learner' if learner_flag else ''}"
            with suppress(OSError):
                # An output error must not hide the `Failure` below, which has the command that adds the member.
                show_removed(MemberChanged(member=old.ID, response=removed))
            raise Failure(
                f"{_called(old)} was removed, but the new member could not be added ({error}); run: {rest}"
            ) from None
        warn_of_plain_urls(urls, added.members)
        # Print the removal only after the new member was added, because an output error would otherwise prevent the
        # addition.
        show_removed(MemberChanged(member=old.ID, response=removed))
        show_added(MemberAdded(name=new_name, response=added))
        remind_of_zone(settings, new_name)
        if wait_s is not None:
            promote_when_ready(caller, added.member.ID, wait_s)
            show = printer(settings, "member_promote")
            show(MemberChanged(member=added.member.ID, response=rpc_pb2.MemberPromoteResponse(header=added.header)))


def _refuse_what_could_not_be_added(
    urls: Sequence[str], staying: Sequence[rpc_pb2.Member], learner_flag: str, learners_allowed: int
) -> None:
    """Before the old member is removed, check whether the cluster would accept the new member."""
    for other in staying:
        if set(urls) & set(other.peerURLs):
            raise bad_arguments(f"--peer-urls: {_called(other)} has one of these URLs")
    learners = [other for other in staying if other.isLearner]
    if learner_flag and len(learners) >= learners_allowed:
        names = ", ".join(map(_called, learners))
        raise bad_arguments(
            f"{learner_flag} needs another learner, and the limit is reached ({names}): promote or remove one"
        )
    if not learner_flag and len(staying) - len(learners) == 1:
        raise bad_arguments("one voter would be left, so the new member must join as a learner: add --wait 10m")


def _called(member: rpc_pb2.Member) -> str:
    return member.name or f"{member.ID:x}"


def promote_when_ready(caller: Caller, node: int, wait_s: float) -> None:
    """Promote a learner once it has caught up. Retries while the cluster has no quorum or does not respond.

    Raises:
        Failure: the learner was not promoted within `wait_s`.
        RequestError: the learner cannot be promoted.
    """
    click.echo(f"waiting until member {node:x} has been started and has caught up", err=True)
    end = time.monotonic() + wait_s
    while True:
        try:
            caller.call(paths.MEMBER_PROMOTE, ID=node)
            return
        except FailedPrecondition as error:
            if error.message == NOT_A_LEARNER:  # An earlier promotion succeeded, but its response was lost.
                return
            if error.message != LEARNER_NOT_READY:
                raise
            why = ""
        except (Unavailable, DeadlineExceeded) as error:
            why = f" ({error})"
        if time.monotonic() > end:
            raise Failure(f"member {node:x} is not ready yet{why}; later: raftkv member promote {node:x}")
        time.sleep(RECHECK_INTERVAL_S)
