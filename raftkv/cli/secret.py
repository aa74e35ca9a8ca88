"""`raftkv secret create|add|retire`: writes the file with the secret of a cluster.

The *secret* is a line of random text from which the members derive their certificates (`raftkv.net.secret`). During a
rotation, the file has two such lines (`seeds`). A *login* is an application's certificate file, which is signed with
it.
"""

from __future__ import annotations

import os
from pathlib import Path

import click

from raftkv.cli.exits import bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.net.secret import Secret

EXAMPLES = """
raftkv secret create cluster.secret    copy the file to each member
raftkv serve --secret-file cluster.secret
raftkv --secret-file cluster.secret doctor
"""

secret = LazyGroup("secret", help="Create and rotate the secret that closes a cluster.", examples=EXAMPLES)


@secret.subcommand("create", "Write a new secret to a new file.", examples="raftkv secret create cluster.secret\n")
@positional_args("FILE", "secret create needs the name of a new file, such as cluster.secret")
def create(arguments: tuple[str, ...]) -> None:
    """Write a new secret to a new file, which only its owner can read.

    Members with this file use mutual TLS and require a login. Anybody who has it is root of their cluster.
    """
    try:
        descriptor = os.open(arguments[0], os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise bad_arguments(f"{arguments[0]} exists, and is unchanged; to rotate a secret: raftkv secret add") from None
    with open(descriptor, "w") as file:
        file.write(Secret.create().text)
        file.flush()
        os.fsync(descriptor)
    click.echo(f"created {arguments[0]}; give it to every member as --secret-file, and to nobody else")


@secret.subcommand("add", "Begin a rotation: add a new line.", examples="raftkv secret add cluster.secret\n")
@positional_args("FILE", "secret add needs the file of the cluster's secret")
def add(arguments: tuple[str, ...]) -> None:
    """Add a new secret to the file. Members with both lines accept the members and the logins of either."""
    present = Secret.read(arguments[0], "FILE")
    if len(present.seeds) > 1:
        raise bad_arguments(f"{arguments[0]} has two secrets already; finish that rotation with raftkv secret retire")
    _replace(arguments[0], present.with_successor())
    click.echo(f"added a secret to {arguments[0]}; copy it to every member, restart them, and replace all logins")


@secret.subcommand("retire", "End a rotation: remove the older line.", examples="raftkv secret retire cluster.secret\n")
@positional_args("FILE", "secret retire needs the file of the cluster's secret")
def retire(arguments: tuple[str, ...]) -> None:
    """Remove the older secret from the file. Its logins stop working at each member that restarts with the result."""
    present = Secret.read(arguments[0], "FILE")
    if len(present.seeds) == 1:
        raise bad_arguments(f"{arguments[0]} has only one secret; begin a rotation with raftkv secret add")
    _replace(arguments[0], present.newest())
    click.echo(f"removed the older secret from {arguments[0]}; copy it to every member, and restart them")


def _replace(name: str, changed: Secret) -> None:
    from raftkv.net.certificates import replace_file

    path = Path(name).resolve()
    replace_file(path, changed.text.encode(), mode=path.stat().st_mode & 0o777)
