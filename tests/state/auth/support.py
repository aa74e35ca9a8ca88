"""User tables, created by the same changes as in a cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from raftkv.pb import auth_pb2, store_pb2
from raftkv.state.auth.changes import changed
from raftkv.state.auth.users import UserTable

READ, WRITE, READ_WRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


def change(kind: str, **fields: Any) -> store_pb2.AuthChange:
    found = store_pb2.AuthChange()
    request = getattr(found, kind)
    request.SetInParent()
    for name, value in fields.items():
        if hasattr(value, "DESCRIPTOR"):
            getattr(request, name).CopyFrom(value)
        else:
            setattr(request, name, value)
    return found


def grant(role: str, key: bytes, range_end: bytes = b"", kind: int = READ_WRITE) -> store_pb2.AuthChange:
    return change(
        "role_grant_permission",
        name=role,
        perm=auth_pb2.Permission(key=key, range_end=range_end, permType=kind),  # type: ignore[arg-type]
    )


def changes_enabling_auth() -> list[store_pb2.AuthChange]:
    return [change("user_add", name="root"), change("user_grant_role", user="root", role="root"), change("enable")]


def changes_adding_user(name: str, *grants: tuple[bytes, bytes, int]) -> list[store_pb2.AuthChange]:
    """A user, and a role of the same name with some permissions."""
    return [
        change("user_add", name=name),
        change("role_add", name=name),
        change("user_grant_role", user=name, role=name),
        *(grant(name, *one) for one in grants),
    ]


def user_table_after(changes: Iterable[store_pb2.AuthChange], table: UserTable | None = None) -> UserTable:
    table = table or UserTable()
    for one in changes:
        table = changed(table, one)
    return table


def user_changes(name: str) -> list[dict]:
    """Return the fields of the changes that add a user who may use the prefix NAME/."""
    keys = {"key": f"{name}/".encode(), "range_end": f"{name}0".encode(), "permType": "READWRITE"}
    return [
        {"user_add": {"name": name, "options": {"no_password": True}}},
        {"role_add": {"name": f"{name}s"}},
        {"role_grant_permission": {"name": f"{name}s", "perm": keys}},
        {"user_grant_role": {"user": name, "role": f"{name}s"}},
    ]
