"""`raftkv downgrade validate|enable|cancel`: exists only for scripts that were written for etcdctl 3.7. The server
rejects every downgrade, because raftkv does not use etcd's data formats.
"""

from __future__ import annotations

from collections.abc import Sequence

import click

from raftkv.cli.answers import show_text
from raftkv.cli.exits import bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import settings_of
from raftkv.pb import paths

downgrade = LazyGroup(
    "downgrade",
    help="Downgrade the cluster to an older etcd version, as with etcdctl. The server rejects every downgrade, "
    "because raftkv does not use etcd's data formats.",
    examples="raftkv downgrade validate 3.6\n",
)


@downgrade.subcommand(
    "validate", "Check whether the cluster can be downgraded to a version.", examples="raftkv downgrade validate 3.6\n"
)
@positional_args("VERSION")
def validate(ctx: click.Context, arguments: tuple[str, ...]) -> None:
    """Check whether the cluster can be downgraded to an older version of etcd."""
    _do(ctx, "validate", _version(arguments))


@downgrade.subcommand("enable", "Start a downgrade to a version.", examples="raftkv downgrade enable 3.6\n")
@positional_args("VERSION")
def enable(ctx: click.Context, arguments: tuple[str, ...]) -> None:
    """Start a downgrade to an older version of etcd."""
    _do(ctx, "enable", _version(arguments))


@downgrade.subcommand("cancel", "Cancel a downgrade.", examples="raftkv downgrade cancel\n")
@positional_args("")  # Extra arguments are ignored, as in etcdctl.
def cancel(ctx: click.Context) -> None:
    """Cancel a downgrade to an older version of etcd. The command also succeeds if there is no downgrade to cancel."""
    _do(ctx, "cancel", "")


def _version(arguments: Sequence[str]) -> str:
    if not arguments:
        raise bad_arguments("TARGET_VERSION not provided")
    if len(arguments) > 1:
        raise bad_arguments("too many arguments")
    if not arguments[0]:
        raise bad_arguments("target version not provided")
    return arguments[0]


def _do(ctx: click.Context, action: str, version: str) -> None:
    show_text(
        settings_of(ctx),
        paths.DOWNGRADE,
        lambda answer: f"Downgrade {action} success, cluster version {answer.version}\n",
        action=action.upper(),
        version=version,
    )
