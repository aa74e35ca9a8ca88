"""`raftkv endpoint status|health|hashkv`: sends a request to each server.

If one does not answer, its error goes to stderr, the other answers are printed, and the exit code is 1.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import click

from raftkv.cli.answers import call, call_each
from raftkv.cli.clients import HALF_OF_NAMES, await_dns, caller_of
from raftkv.cli.exits import AlreadyReported, Failure
from raftkv.cli.lab.reaching import local_cluster_advice
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.listed_urls import ONLY_PLAIN, safe_urls
from raftkv.cli.options import Integer, Settings, given, settings_of, shared_flag
from raftkv.errors import PermissionDenied, RequestError
from raftkv.pb import paths

if TYPE_CHECKING:
    from raftkv.net.caller import Caller

CLUSTER = (shared_flag("--cluster", help="Use the client URLs of all members instead of --endpoints."),)

STATUS_EXAMPLES = """
raftkv endpoint status -w table
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 endpoint status
raftkv endpoint status --cluster -w json
"""
HEALTH_EXAMPLES = """
raftkv endpoint health
raftkv endpoint health --cluster -w table
raftkv endpoint health --command-timeout 1s || page-somebody
"""
HASHKV_EXAMPLES = """
raftkv endpoint hashkv --cluster                equal hashes: all members have the same data
raftkv endpoint hashkv --cluster --rev 1234     compare the members at one revision while clients write
"""

endpoint = LazyGroup(
    "endpoint",
    help="Show the status of each server.",
    examples="raftkv endpoint status --cluster -w table\nraftkv endpoint health",
    shared_options=CLUSTER,
)


@endpoint.subcommand(
    "status",
    "Show the version, database size, leader, Raft term and log indexes of each server.",
    examples=STATUS_EXAMPLES,
    shared_options=CLUSTER,
)
@positional_args("", "endpoint status command does not accept argument")
def status(ctx: click.Context) -> None:
    """Show the version, database size, leader, Raft term and log indexes of each server.

    The simple format has these columns: endpoint, ID, version, database size, leader?, learner?, Raft term, index,
    applied index, errors, storage version, size in use, percentage not in use, quota, downgrade target version,
    downgrading?
    """
    settings = endpoints_of(ctx)

    from raftkv.cli.printers import EndpointStatus, printer

    show = printer(settings, "endpoint_status")
    found, errors = _ask_all(settings, "status", paths.STATUS)
    show([EndpointStatus(endpoint=address, response=response) for address, response in found])
    if errors:
        raise AlreadyReported


@endpoint.subcommand(
    "health",
    "Check that each server can complete a linearizable read.",
    examples=HEALTH_EXAMPLES,
    shared_options=CLUSTER,
)
@positional_args("", "endpoint health command does not accept argument")
def health(ctx: click.Context) -> None:
    """Check that each server completes a linearizable read, and that no alarm is active; otherwise exit with code 1."""
    settings = endpoints_of(ctx)

    from raftkv.cli.printers import EndpointHealth, printer
    from raftkv.net.caller import ask_all

    show = printer(settings, "endpoint_health")

    def ask(address: str) -> EndpointHealth:
        started = time.monotonic()
        with caller_of(settings, [address]) as caller:
            error = _health_error(caller)
        return EndpointHealth(endpoint=address, took_s=time.monotonic() - started, error=error)

    await_dns(settings, share=HALF_OF_NAMES)
    found = cast("list[EndpointHealth]", ask_all(settings.endpoints, ask))  # `ask` raises no RequestError.
    show(found)
    sick = [one for one in found if one.error]
    if settings.write_out == "simple":
        for one in sick:
            click.echo(f"{one.endpoint} is unhealthy: failed to commit proposal: {one.error}", err=True)
    if sick:
        raise Failure("unhealthy cluster" + local_cluster_advice(sick[0].error))


@endpoint.subcommand("hashkv", "Show the hash of each server's data.", examples=HASHKV_EXAMPLES, shared_options=CLUSTER)
@positional_args("", "endpoint hashkv command does not accept argument")
@click.option(
    "--rev", type=Integer(), default="0", help="Revision up to which the data is hashed; 0: the latest revision."
)
def hashkv(ctx: click.Context, rev: int) -> None:
    """Show a hash of the keys and their history on each server. Equal hashes at one revision mean equal data."""
    settings = endpoints_of(ctx)

    from raftkv.cli.printers import EndpointHash, printer

    show = printer(settings, "endpoint_hashkv")
    found, errors = _ask_all(settings, "hash", paths.HASH_KV, revision=rev)
    show([EndpointHash(endpoint=address, response=response) for address, response in found])
    if errors:
        raise Failure(errors[-1].message)


def _health_error(caller: Caller) -> str:
    """Return why a server is unhealthy, or an empty string."""
    from raftkv.pb.rpc_pb2 import AlarmType

    try:
        with suppress(PermissionDenied):  # Even a rejected read shows that a quorum has answered.
            caller.call(paths.RANGE, key=b"health")
        kinds = {one.alarm for one in caller.call(paths.ALARM).alarms}
    except RequestError as refusal:
        return refusal.message
    names = [AlarmType.Name(kind) if kind in AlarmType.values() else "UNKNOWN" for kind in sorted(kinds)]
    return f"Active Alarm(s): {' '.join(names)}" if names else ""


def endpoints_of(ctx: click.Context) -> Settings:
    """Return the global flags. With --cluster, their endpoints are the client URLs of all members."""
    settings = settings_of(ctx)
    if not given(ctx).get("cluster"):
        return settings
    try:
        members = call(settings, paths.MEMBER_LIST).members
    except RequestError as error:
        raise Failure(f"failed to fetch endpoints from etcd cluster member list: {error.message}") from None
    for member in members:
        if member.clientURLs and not safe_urls(settings, member.clientURLs):
            raise Failure(f"cannot ask {member.name}: {ONLY_PLAIN}")
    addresses = tuple(safe_urls(settings, (url for member in members for url in member.clientURLs)))
    if not addresses:
        raise Failure("no member of the cluster has client URLs; without --cluster, the given endpoints are used")
    return replace(settings, endpoints=addresses)


def _ask_all(
    settings: Settings, what: str, path: str, **fields: Any
) -> tuple[list[tuple[str, Any]], list[RequestError]]:
    """Send a request to all endpoints. Returns the responses with their endpoints, and the errors, which it prints."""
    found, errors = [], []
    for address, outcome in zip(
        settings.endpoints, call_each(settings, settings.endpoints, path, **fields), strict=True
    ):
        if isinstance(outcome, RequestError):
            errors.append(outcome)
            advice = local_cluster_advice(outcome.message)
            click.echo(f"Failed to get the {what} of endpoint {address} ({outcome.message}){advice}", err=True)
        else:
            found.append((address, outcome))
    return found, errors
