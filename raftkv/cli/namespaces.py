"""Decides which commands take --namespace, a prefix that their connections add to all keys (`raftkv.net.namespace`)."""

from __future__ import annotations

from typing import Final

import click

from raftkv.cli.options import given

NAMESPACE_COMMANDS: Final = (
    *("put", "get", "del", "ls", "txn", "watch", "history", "revert", "export", "import"),
    *("lock", "locks", "elect", "queue", "lease grant", "lease keep-alive", "lease timetolive", "lease revoke"),
    *("bench", "check perf"),
)
"""The commands and groups that work in a namespace. All others refuse the flag, so a new one cannot ignore it."""


def check_namespace(ctx: click.Context, command_path: str) -> None:
    """Raise UsageError if --namespace is given for a command, such as "raftkv backup run", that does not support it."""
    name = command_path.partition(" ")[2]
    if (
        "namespace" in given(ctx)
        and name not in NAMESPACE_COMMANDS
        and name.partition(" ")[0] not in NAMESPACE_COMMANDS
    ):
        raise click.UsageError(
            f'"{command_path}" cannot be limited to a namespace; --namespace is allowed for: {", ".join(NAMESPACE_COMMANDS)}'
        )
