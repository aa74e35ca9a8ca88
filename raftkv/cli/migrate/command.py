"""`raftkv migrate`: copies all keys from a running etcd, and then every change, but no history and no passwords."""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace

import click

from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Endpoints, Settings, flag, password_of
from raftkv.errors import ConfigError

EXAMPLES = """
raftkv migrate etcd://10.0.0.1:2379                          copy to the server on 127.0.0.1:2379
raftkv --endpoints 10.1.0.1:2379,10.1.0.2:2379 migrate etcd://10.0.0.1:2379,10.0.0.2:2379
raftkv --user root migrate https://10.0.0.1:2379 --from-cacert ca.crt --from-user root
raftkv migrate etcd://10.0.0.1:2379 --once                   copy and compare all keys, and exit
"""
SCHEME = "etcd://"


@command("migrate", examples=EXAMPLES)
@positional_args("SOURCE", "migrate takes one argument, the etcd to copy: etcd://HOST:PORT")
@click.option("--prefix", default="", help="Copy only the keys with this prefix.  [default: all keys]")
@flag(
    "--replace",
    "replaces",
    help="Allow a destination that already has keys. Keys that differ from SOURCE are overwritten, and keys that "
    "SOURCE does not have are deleted.",
)
@flag("--once", "is_once", help="Exit as soon as everything is copied, without waiting for Ctrl-C.")
@flag(
    "--allow-anonymous",
    "allows_anonymous",
    help="Allow a destination that anybody can read, although SOURCE requires a login or a certificate.",
)
@click.option("--from-cacert", type=click.Path(), default="", help="CA certificates that verify the servers of SOURCE.")
@click.option("--from-cert", type=click.Path(), default="", help="Client certificate for SOURCE.")
@click.option("--from-key", type=click.Path(), default="", help="Private key of --from-cert.")
@click.option("--from-user", default="", metavar="NAME[:PASSWORD]", help="User for the login at SOURCE.")
@click.option("--from-password", default="", help="Password of --from-user.")
def migrate(
    ctx: click.Context,
    settings: Settings,
    arguments: tuple[str, ...],
    prefix: str,
    replaces: bool,
    is_once: bool,
    allows_anonymous: bool,
    from_cacert: str,
    from_cert: str,
    from_key: str,
    from_user: str,
    from_password: str,
) -> None:
    """Copy the running etcd cluster at SOURCE to the cluster at --endpoints, and then every change until Ctrl-C.

    At the end, all keys of both clusters are compared, and those that could not be copied are listed. Leases keep their
    IDs and TTLs, so clients can continue to renew them. Revisions rise and keep their order, so locks keep their holders.
    """
    source = replace(
        settings.with_certificates(from_cacert, from_cert, from_key),
        endpoints=_endpoints(arguments[0]),
        insecure_transport=True,
        insecure_skip_tls_verify=False,
        user=from_user,
        password=password_of(ctx, from_user, from_password, "--from-"),
        auth_jwt_token="",
    )

    from raftkv.cli.migrate.run import Migration
    from raftkv.cli.printers import printer

    show = printer(settings, "migrated")
    migration = Migration(
        source, settings, os.fsencode(prefix), replaces=replaces, is_once=is_once, allows_anonymous=allows_anonymous
    )
    try:
        result = asyncio.run(migration.run())
    except asyncio.CancelledError:
        raise click.Abort from None
    show(result)
    missing = [f"{len(result.left_out):,} keys could not be copied"] if result.left_out else []
    if result.error:
        missing.append(f"users and roles were not copied: {result.error}")
    if missing:
        raise Failure("; ".join(missing))


def _endpoints(text: str) -> tuple[str, ...]:
    try:
        found: tuple[str, ...] = Endpoints().convert(text.removeprefix(SCHEME), None, None)
    except click.BadParameter as error:
        raise ConfigError(f"SOURCE: {error.message}; or several after etcd://, separated by commas") from None
    return found
