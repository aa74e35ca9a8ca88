"""`raftkv role add|delete|get|list|grant-permission|revoke-permission`: manages roles and their permissions."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from raftkv.cli.answers import show_text
from raftkv.cli.exits import bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Settings, flag
from raftkv.pb import paths
from raftkv.pb.key_ranges import WHOLE_END, prefix_end

if TYPE_CHECKING:
    from raftkv.pb.auth_pb2 import Permission

EXAMPLES = """
raftkv role add readers
raftkv role grant-permission readers read config/ --prefix
raftkv role get readers
"""
KINDS = ("READ", "WRITE", "READWRITE")

role = LazyGroup(
    "role",
    help="Manage roles and their permissions.",
    examples=EXAMPLES,
)


@role.subcommand("add", "Add a role.", examples="raftkv role add readers\n")
@positional_args("ROLE", "role add command requires role name as its argument")
def add(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Add a role without permissions."""
    show_text(settings, paths.ROLE_ADD, f"Role {arguments[0]} created\n", name=arguments[0])


@role.subcommand("delete", "Delete a role, and revoke it from all users.", examples="raftkv role delete readers\n")
@positional_args("ROLE", "role delete command requires role name as its argument")
def delete(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Delete a role, and revoke it from all users."""
    show_text(settings, paths.ROLE_DELETE, f"Role {arguments[0]} deleted\n", role=arguments[0])


@role.subcommand("get", "Show a role's permissions.", examples="raftkv role get readers\n")
@positional_args("ROLE", "role get command requires role name as its argument")
def get(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Show the permissions of a role."""
    name = arguments[0]
    show_text(settings, paths.ROLE_GET, lambda answer: described(name, answer.perm), role=name)


@role.subcommand("list", "List roles.", examples="raftkv role list\n")
@positional_args("", "role list command requires no arguments")
def list_roles(settings: Settings) -> None:
    """List the roles."""
    show_text(settings, paths.ROLE_LIST, lambda answer: "".join(f"{name}\n" for name in answer.roles))


@role.subcommand(
    "grant-permission",
    "Grant a role the permission to read or write keys.",
    examples="raftkv role grant-permission readers read config/ --prefix\nraftkv role grant-permission writers readwrite a b\n",
)
@positional_args("ROLE read|write|readwrite KEY [RANGE_END]")
@flag("--prefix", help="Grant the permission for all keys with the prefix KEY.")
@flag("--from-key", help="Grant the permission for KEY and all greater keys.")
def grant_permission(settings: Settings, arguments: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Allow a role to read keys, to write keys, or both. This replaces an earlier permission for the same range."""
    if len(arguments) < 3:
        raise bad_arguments("role grant command requires role name, permission type, and key [endkey] as its argument")
    name, kind, *keys = arguments
    if kind.upper() not in KINDS:
        raise bad_arguments(f"invalid permission type: {kind}; allowed: {', '.join(KINDS).lower()}")
    key, range_end = _range(keys, prefix=prefix, from_key=from_key)
    perm = {"permType": kind.upper(), "key": key, "range_end": range_end}
    show_text(settings, paths.ROLE_GRANT_PERMISSION, f"Role {name} updated\n", name=name, perm=perm)


@role.subcommand(
    "revoke-permission",
    "Revoke a permission of a role.",
    examples="raftkv role revoke-permission readers config/ --prefix\n",
)
@positional_args("ROLE KEY [RANGE_END]")
@flag("--prefix", help="Revoke the permission for all keys with the prefix KEY.")
@flag("--from-key", help="Revoke the permission for KEY and all greater keys.")
def revoke_permission(settings: Settings, arguments: tuple[str, ...], prefix: bool, from_key: bool) -> None:
    """Revoke a role's permission for a key or a range, which must be exactly the one that was granted."""
    if len(arguments) < 2:
        raise bad_arguments("role revoke-permission command requires role name and key [endkey] as its argument")
    name, *keys = arguments
    key, range_end = _range(keys, prefix=prefix, from_key=from_key)

    shown = f"key {_text(key)}" if not range_end else f"range {_shown(key, range_end)}"
    show_text(
        settings,
        paths.ROLE_REVOKE_PERMISSION,
        f"Permission of {shown} is revoked from role {name}\n",
        role=name,
        key=key,
        range_end=range_end,
    )


def described(name: str, permissions: Iterable[Permission]) -> str:
    """Format the permissions of a role like etcdctl."""
    permissions = list(permissions)
    everything = ["\t[, <open ended>"] if name == "root" and not permissions else []
    lines = [f"Role {name}"]
    for title, kinds in (("KV Read:", (0, 2)), ("KV Write:", (1, 2))):  # Indexes in `KINDS`.
        lines += [title, *everything, *_ranges(one for one in permissions if one.permType in kinds)]
    return "".join(f"{line}\n" for line in lines)


def _ranges(permissions: Iterable[Permission]) -> Iterator[str]:
    for one in permissions:
        if not one.range_end:
            yield f"\t{_text(one.key)}"
            continue
        is_prefix = one.key and prefix_end(one.key) == one.range_end
        yield f"\t{_shown(one.key, one.range_end)}" + (f" (prefix {_text(one.key)})" if is_prefix else "")


def _shown(key: bytes, range_end: bytes) -> str:
    return f"[{_text(key)}, <open ended>" if range_end == WHOLE_END else f"[{_text(key)}, {_text(range_end)})"


def _text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")


def _range(keys: list[str], *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    if prefix and from_key:
        raise bad_arguments("--from-key and --prefix flags are mutually exclusive")
    if len(keys) > 1 and (prefix or from_key):
        raise bad_arguments(f"unexpected endkey argument with {'--prefix' if prefix else '--from-key'} flag")
    if len(keys) > 2:
        raise bad_arguments(f"unexpected arguments: {' '.join(keys[2:])}")
    key = os.fsencode(keys[0])
    if from_key or (prefix and not key):
        return key or b"\0", WHOLE_END
    if prefix:
        return key, prefix_end(key)
    return key, os.fsencode(keys[1]) if len(keys) == 2 else b""
