"""`raftkv make-mirror`: copies the keys of one cluster to another, and then their changes.

The keys are written by `raftkv.cli.migrate.mirroring`.
"""

from __future__ import annotations

import asyncio
import os
import threading
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import async_client_of
from raftkv.cli.exits import Exit, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Endpoints, Flag, Integer, Settings, flag, password_of

if TYPE_CHECKING:
    from raftkv.cli.migrate.mirroring import Mirror

EXAMPLES = """
raftkv --endpoints 10.0.0.1:2379 make-mirror 10.1.0.1:2379
raftkv make-mirror --prefix /app/ --dest-prefix /copy/app/ 10.1.0.1:2379
raftkv make-mirror --dest-cacert there.crt https://10.1.0.1:2379
"""
DEST_FLAGS = ("--dest-cacert", "--dest-cert", "--dest-key")
REPORT_S = 30.0
OPERATIONS_MAX = 128
"""Maximum number of operations in a transaction, with the default flags of a server."""


@command("make-mirror", examples=EXAMPLES)
@positional_args("DESTINATION", "make-mirror takes one destination argument")
@click.option("--prefix", default="", help="Mirror only the keys with this prefix.  [default: all keys]")
@click.option(
    "--rev",
    type=Integer(),
    default="0",
    help="Copy only the changes from this revision on; 0: copy all existing keys first.",
)
@click.option(
    "--max-txn-ops",
    type=Integer(minimum=1),
    default=str(OPERATIONS_MAX),
    help="Maximum number of operations in a transaction.",
)
@click.option(
    "--dest-prefix", default="", help="Prefix that replaces --prefix in the destination.  [default: the same prefix]"
)
@flag("--no-dest-prefix", help="Remove the prefix given by --prefix from the keys in the destination.")
@click.option(
    "--dest-cacert", type=click.Path(), default="", help="CA certificates that verify the servers of the destination."
)
@click.option("--dest-cert", type=click.Path(), default="", help="Client certificate for the destination.")
@click.option("--dest-key", type=click.Path(), default="", help="Private key of --dest-cert.")
@click.option("--dest-user", default="", metavar="NAME[:PASSWORD]", help="User for the login at the destination.")
@click.option("--dest-password", default="", help="Password of --dest-user.")
@click.option(
    "--dest-insecure-transport",
    cls=Flag,
    default=True,
    help="Connect without TLS, unless DESTINATION begins with https:// or a certificate is given.  [default: true]",
)
def make_mirror(
    ctx: click.Context,
    settings: Settings,
    arguments: tuple[str, ...],
    prefix: str,
    rev: int,
    max_txn_ops: int,
    dest_prefix: str,
    no_dest_prefix: bool,
    dest_cacert: str,
    dest_cert: str,
    dest_key: str,
    dest_user: str,
    dest_password: str,
    dest_insecure_transport: bool,
) -> None:
    """Copy all keys to the cluster at DESTINATION, and then copy every change until Ctrl-C.

    Keys keep their leases, which expire unless their holders renew them at the source. Every 30 seconds,
    the number of mirrored keys is printed.
    """
    if no_dest_prefix and dest_prefix:
        raise bad_arguments("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")

    destination_settings = replace(
        settings.with_certificates(dest_cacert, dest_cert, dest_key),
        endpoints=Endpoints().convert(arguments[0], None, None),
        insecure_transport=dest_insecure_transport,
        insecure_skip_tls_verify=False,
        user=dest_user,
        password=password_of(ctx, dest_user, dest_password, "--dest-"),
        auth_jwt_token="",
    )
    stem = os.fsencode(prefix)
    there = b"" if no_dest_prefix else os.fsencode(dest_prefix) or stem

    async def run() -> None:
        from raftkv.cli.migrate.leases import Leases
        from raftkv.cli.migrate.mirroring import Mirror

        async with (
            async_client_of(settings) as source,
            async_client_of(destination_settings, DEST_FLAGS) as destination,
            Leases(source, destination) as leases,
        ):
            mirror = Mirror(source, destination, leases, stem, there, operations_max=max_txn_ops)
            reporter = threading.Timer(REPORT_S, lambda: report(mirror, reporter.finished))
            reporter.daemon = True
            reporter.start()
            try:
                await mirror.follow(rev - 1 if rev > 1 else await mirror.copy())
            finally:
                reporter.cancel()

    asyncio.run(run())


def report(mirror: Mirror, over: threading.Event) -> None:
    """Print the number of mirrored keys every `REPORT_S`, in a thread. Ends the process if its output is closed."""
    try:
        click.echo(mirror.count)
        while not over.wait(REPORT_S):
            click.echo(mirror.count)
    except BrokenPipeError:
        os._exit(Exit.BROKEN_PIPE)
