"""`raftkv member add|remove|update|promote|list`: changes or lists the members. `replace` has a module of its own."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click

from raftkv.cli.answers import call
from raftkv.cli.clients import caller_of
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import Lazy, LazyGroup, positional_args
from raftkv.cli.options import OneOf, Settings, flag
from raftkv.errors import RequestError
from raftkv.pb import paths

if TYPE_CHECKING:
    from raftkv.net.caller import Caller
    from raftkv.pb import rpc_pb2

LIST_EXAMPLES = """
raftkv member list
raftkv member list -w table
"""
ADD_EXAMPLES = """
raftkv member add n4 --peer-urls=http://10.0.0.4:2380
raftkv member add n4 --peer-urls=http://10.0.0.4:2380 --learner
"""
REMOVE_EXAMPLES = "raftkv member remove n4\nraftkv member remove 8e9e05c52164694d\n"
UPDATE_EXAMPLES = "raftkv member update n2 --peer-urls=http://10.0.0.9:2380\n"
PROMOTE_EXAMPLES = "raftkv member promote n4\n"

member = LazyGroup(
    "member",
    help="List and change the members of the cluster.",
    examples=LIST_EXAMPLES + ADD_EXAMPLES.lstrip("\n") + REMOVE_EXAMPLES,
)


@member.subcommand("add", "Add a member, and print the settings with which to start it.", examples=ADD_EXAMPLES)
@positional_args("NAME")
@click.option("--peer-urls", default="", metavar="URLS", help="Peer URLs of the new member.")
@flag("--learner", help="Add the member as a learner, which does not vote until it is promoted.")
def member_add(settings: Settings, arguments: tuple[str, ...], peer_urls: str, learner: bool) -> None:
    """Add a member, and print the settings with which to start it.

    Start the new node with an empty data directory and --initial-cluster-state existing.
    """
    if len(arguments) < 1:
        raise bad_arguments("member name not provided")
    if len(arguments) > 1:
        raise bad_arguments("too many arguments")
    if not peer_urls:
        raise bad_arguments("member peer urls not provided")
    urls = checked_urls(peer_urls)

    from raftkv.cli.printers import MemberAdded, printer

    show = printer(settings, "member_add")
    response = call(settings, paths.MEMBER_ADD, peerURLs=urls, isLearner=learner)
    warn_of_plain_urls(urls, response.members)
    show(MemberAdded(name=arguments[0], response=response))
    remind_of_zone(settings, arguments[0])
    if not learner and any(one.isLearner for one in response.members if one.ID == response.member.ID):
        click.echo(f"{arguments[0]} is a learner until it has started and caught up", err=True)


@member.subcommand("remove", "Remove a member from the cluster.", examples=REMOVE_EXAMPLES)
@positional_args("NAME|MEMBER_ID", "member ID is not provided")
def member_remove(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Remove a member from the cluster. Its node stops, at once or after its next start."""
    _change(settings, "member_remove", arguments[0], paths.MEMBER_REMOVE)


@member.subcommand("update", "Change a member's peer URLs.", examples=UPDATE_EXAMPLES)
@positional_args("NAME|MEMBER_ID", "member ID is not provided")
@click.option("--peer-urls", default="", metavar="URLS", help="New peer URLs of the member.")
def member_update(settings: Settings, arguments: tuple[str, ...], peer_urls: str) -> None:
    """Change the peer URLs of a member, before you restart the member with the new URLs."""
    if not peer_urls:
        raise bad_arguments("member peer urls not provided")
    urls = checked_urls(peer_urls)
    _change(settings, "member_update", arguments[0], paths.MEMBER_UPDATE, peerURLs=urls)


@member.subcommand("promote", "Promote a learner to a voting member.", examples=PROMOTE_EXAMPLES)
@positional_args("NAME|MEMBER_ID", "member ID is not provided")
def member_promote(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Promote a learner to a voting member. A learner can only be promoted after it has caught up with the leader."""
    _change(settings, "member_promote", arguments[0], paths.MEMBER_PROMOTE)


@member.subcommand("list", "List members with ID, status, name and addresses.", examples=LIST_EXAMPLES)
@positional_args("", "member list command does not accept argument")
@click.option(
    "--consistency",
    type=OneOf("l", "s"),
    default="s",
    help="Read consistency: s (the member list of this server, even if there is no leader) or l "
    "(linearizable).  [default: s]",
)
def member_list(settings: Settings, consistency: str) -> None:
    """List the members with ID, status, name, peer URLs, client URLs, and whether they are learners."""
    from raftkv.cli.printers import printer

    show = printer(settings, "member_list")
    with caller_of(settings) as caller:
        show(caller.call(paths.MEMBER_LIST, linearizable=consistency == "l"))
        if settings.write_out in ("simple", "table"):
            _tell_next_change(settings, caller)


def _tell_next_change(settings: Settings, caller: Caller) -> None:
    """Print a note on stderr if an automatic promotion or replacement of a voter is pending. stdout matches etcdctl."""
    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.diagnosis.doctor.spares import next_change

    with suppress(RequestError, Failure):  # Ignore errors of etcd, and of users without permission.
        if caller.call(paths.SETTINGS_GET).settings.voters:
            with Reports(settings) as reports:
                if change := next_change(reports.ask()):
                    click.echo(change, err=True)


member.lazy["replace"] = Lazy("etcdctl.member_replace", "member_replace", "Replace a failed member by a new member.")


def _change(settings: Settings, kind: str, name: str, path: str, **fields: Any) -> None:
    """Change the member with this name or ID, and print the server's response."""
    from raftkv.cli.printers import MemberChanged, printer

    show = printer(settings, kind)  # An unsupported output format is rejected here, before any change.
    with caller_of(settings) as caller:
        # A server that lags behind might not list a new member yet.
        node = id_of(name, caller.call(paths.MEMBER_LIST, linearizable=True).members)
        response = caller.call(path, ID=node, **fields)
    warn_of_plain_urls(fields.get("peerURLs", ()), response.members)
    show(MemberChanged(member=node, response=response))


def id_of(text: str, members: Sequence[rpc_pb2.Member]) -> int:
    """Return the ID of a member, given its name or its ID in hexadecimal.

    An unknown ID is returned as well, so that the server rejects the request with the error message of etcd.

    Raises:
        Failure: the text is neither a name nor an ID, or several members have this name.
    """
    matching = [member.ID for member in members if text in (member.name, f"{member.ID:x}")]
    if len(matching) == 1:
        return matching[0]
    if not matching and re.fullmatch("[0-9a-fA-F]{1,16}", text):
        return int(text, 16)
    names = ", ".join(f"{member.ID:x} ({member.name or 'unstarted'})" for member in members)
    raise bad_arguments(f"{text!r} is {'not a member' if not matching else 'ambiguous'}; the members are {names}")


def warn_of_plain_urls(urls: Sequence[str], members: Sequence[rpc_pb2.Member]) -> None:
    """Warn about a peer URL without TLS if other members use TLS."""
    plain = [url for url in urls if url.startswith("http:")]
    if plain and any(url.startswith("https:") for member in members for url in member.peerURLs):
        click.echo(
            f"warning: {', '.join(plain)} has no TLS, unlike other members' URLs: the member gets its data unencrypted, and accepts "
            "any peer; https:// is allowed here",
            err=True,
        )


def remind_of_zone(settings: Settings, name: str) -> None:
    """If the members have availability zones, say that the printed settings lack one. Only the operator knows it."""
    with suppress(RequestError):  # etcd lacks this RPC, and the member was added in any case.
        report = call(settings, paths.NODE_REPORT)
        if report.settings.zone or any(link.zone for link in report.links):
            click.echo(
                f"also give {name} the --zone of its host: without one, it counts as lost with each zone", err=True
            )


def checked_urls(text: str) -> list[str]:
    """Check peer URLs in the same way as etcd's client.

    Raises:
        Failure: a URL is invalid; the message is the same as in etcd's Go client.
    """
    # Imported here, because `raftkv member list` does not need it.
    from raftkv.net.addresses import check_no_login, without_ipv4_brackets

    check_no_login(text, flag="--peer-urls")
    urls = [url.strip() for url in text.split(",")]
    for url in urls:
        parts = urlsplit(without_ipv4_brackets(url))
        if parts.scheme not in ("http", "https", "unix", "unixs"):
            raise Failure(f"URL scheme must be http, https, unix, or unixs: {url}")
        if not _is_host_and_port(parts.netloc):
            raise Failure(f'URL address does not have the form "host:port": {url}')
        if parts.path:
            raise Failure(f"URL must not contain a path: {url}")
    return sorted(urls)


def _is_host_and_port(netloc: str) -> bool:
    host, colon, _ = netloc.rpartition(":")
    return bool(colon) and (":" not in host or (host.startswith("[") and host.endswith("]")))
