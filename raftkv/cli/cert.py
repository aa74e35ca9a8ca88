"""`raftkv cert`: creates and renews the certificates of a cluster, and replaces its CA."""

from __future__ import annotations

import os
import re
from datetime import timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

import click

from raftkv.cli.exits import bad_arguments
from raftkv.cli.lazy import LazyGroup
from raftkv.cli.options import Duration, given, shared_option

if TYPE_CHECKING:
    from raftkv.cli.certificate_directory import CertificateDirectory

NAME_BYTES_MAX = 64
"""The limit of a common name (RFC 5280, appendix A)."""
DAY_S = 86_400.0
VALID_DAYS_MAX = 365_000
_DNS_NAME = re.compile(r"(\*\.)?([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)

DIRECTORY = (
    shared_option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path),
        help="Directory of the CA and all certificates.  [default: certs]",
    ),
)
VALID_FOR = (
    *DIRECTORY,
    shared_option(
        "--valid-for", type=Duration(), help="Validity period of new certificates, such as 90d.  [default: 365d]"
    ),
)
CREATE_EXAMPLES = """
raftkv cert create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3,n3.example.com
raftkv cert create --client prometheus          add a client
raftkv cert create n4=10.0.0.4                  add a member
"""
RENEW_EXAMPLES = "raftkv cert renew                               then copy the new files to their hosts\n"
REPLACE_EXAMPLES = """
raftkv cert replace-authority                   1. trust the old and the new CA; copy the files to their hosts
raftkv cert renew                               2. renew all certificates; copy the files again
raftkv cert replace-authority --finish          3. stop trusting the old CA; copy the files again
"""

cert = LazyGroup(
    "cert",
    help="Create and renew certificates for TLS.",
    examples=CREATE_EXAMPLES.lstrip("\n"),
    shared_options=DIRECTORY,
)


@cert.subcommand(
    "create",
    "Create certificates for members and clients.",
    examples=CREATE_EXAMPLES,
    shared_options=VALID_FOR,
    extra="server",
)
@click.argument("members", nargs=-1, metavar="[NAME=HOST[,HOST...]]...")
@click.option(
    "--client",
    "clients",
    multiple=True,
    metavar="NAME",
    help="User name for which a client certificate is created; repeatable.  [default: root, if the directory is new]",
)
def create(ctx: click.Context, members: tuple[str, ...], clients: tuple[str, ...]) -> None:
    """Create certificates for members and clients, and a CA if there is none.

    Each member and client gets a directory with its certificates and keys. Copy it to that host.
    """
    from raftkv.cli.certificate_directory import AUTHORITY

    if not members and not clients:
        raise bad_arguments("no member and no client is given; allowed: NAME=HOST, --client NAME")
    hosts = {}
    for member in members:
        name, _, addresses = member.partition("=")
        hosts[name] = [host.strip("[] ") for host in addresses.split(",") if host.strip("[] ")]
        if not hosts[name]:
            raise bad_arguments(f"{member!r} names no host; allowed: NAME=HOST[,HOST...]")
        for host in hosts[name]:
            if not _is_host(host):
                raise bad_arguments(
                    f"{host!r} is not a host; allowed: an IP address or a DNS name in ASCII, without a port"
                )
    for name in (*hosts, *clients):
        if len(os.fsencode(name)) > NAME_BYTES_MAX:
            raise bad_arguments(
                f"the name {name!r} is too long for a certificate; allowed: up to {NAME_BYTES_MAX} bytes"
            )
    files = _directory(ctx)
    is_new = not (files.path / AUTHORITY).exists()
    for name, addresses_of in hosts.items():
        files.add_member(name, addresses_of)
    clients = clients or (("root",) if is_new else ())
    for client in clients:
        files.add_client(client)
    if hosts:
        click.echo(f"Copy {files.path}/NAME to member NAME, and start it there with https:// URLs and\n{MEMBER_FLAGS}")
    if clients:
        folders = " or ".join(f"{files.path}/{client}" for client in clients)
        click.echo(f"Clients need --cacert ca.pem --cert client.pem --key client.key from {folders}")
    if is_new:
        click.echo(f"Keep {files.path}/{AUTHORITY} safe: it can make certificates for anybody")


MEMBER_FLAGS = """  --cert-file=node.pem --key-file=node.key --trusted-ca-file=ca.pem --client-cert-auth
  --peer-cert-file=peer.pem --peer-key-file=peer.key --peer-trusted-ca-file=peer-ca.pem"""


@cert.subcommand("renew", "Renew all certificates.", examples=RENEW_EXAMPLES, shared_options=VALID_FOR, extra="server")
def renew(ctx: click.Context) -> None:
    """Renew all certificates, for the same names. Copy the new files to the members, which reload them without a
    restart.
    """
    files = _directory(ctx)
    click.echo(f"Renewed: {', '.join(files.renew())}. Copy the files in {files.path} to their hosts")


@cert.subcommand(
    "replace-authority",
    "Replace the CA in three steps, without downtime.",
    examples=REPLACE_EXAMPLES,
    shared_options=VALID_FOR,
    extra="server",
)
@click.option("--finish", is_flag=True, help="Finish the replacement of the CA: stop trusting the old CA.")
def replace_authority(ctx: click.Context, finish: bool) -> None:
    """Replace the CA without downtime, in three steps: trust the old and the new CA, renew all certificates, and trust
    only the new CA.
    """
    files = _directory(ctx)
    if finish:
        files.forget_old_authorities()
        click.echo(f"The old CA is no longer trusted. Copy the files in {files.path} to their hosts")
    else:
        files.replace_authorities()
        click.echo(f"Both CAs are trusted. Copy the files in {files.path} to their hosts, then: raftkv cert renew")


def _is_host(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return len(text) <= 253 and bool(_DNS_NAME.fullmatch(text))
    return True


def _directory(ctx: click.Context) -> CertificateDirectory:
    from raftkv.cli.certificate_directory import CertificateDirectory

    flags = given(ctx)
    valid_for_s = flags.get("valid_for", 365 * DAY_S)
    if valid_for_s > VALID_DAYS_MAX * DAY_S:
        raise bad_arguments(f"--valid-for is too long; allowed: up to {VALID_DAYS_MAX}d")
    return CertificateDirectory(flags.get("directory", Path("certs")), timedelta(seconds=valid_for_s))
