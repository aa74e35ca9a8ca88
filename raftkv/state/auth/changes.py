"""Changes of users, roles and permissions. Each function takes a user table and returns the changed one, or rejects the
change with etcd's error text.

While authentication is on, the user `root` and the role `root` cannot be removed, so that somebody can always
administrate the cluster.

Source: etcd 3.4 auth/store.go, and its responses (tests/state/auth/test_against_etcd.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from raftkv.errors import (
    INVALID_AUTH_MANAGEMENT,
    PERMISSION_NOT_GIVEN,
    PERMISSION_NOT_GRANTED,
    ROLE_EXISTS,
    ROLE_NAME_EMPTY,
    ROLE_NOT_FOUND,
    ROLE_NOT_GRANTED,
    ROOT_ROLE_NOT_FOUND,
    ROOT_USER_NOT_FOUND,
    USER_EXISTS,
    USER_NAME_EMPTY,
    USER_NOT_FOUND,
    FailedPrecondition,
    InvalidArgument,
)
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.state.auth.users import ROOT, Permission, Role, User, UserTable
from raftkv.state.replicated_limits import NAME_BYTES_MAX

NAME_TOO_LONG: Final = f"raftkv: the name of a user or a role is longer than {NAME_BYTES_MAX} bytes"


def changed(table: UserTable, change: store_pb2.AuthChange) -> UserTable:
    """Return the changed table of users and roles. If the request changes nothing, return the same object.

    Raises:
        InvalidArgument, FailedPrecondition: the change is rejected, with etcd's text.
    """
    kind = change.WhichOneof("change")
    assert kind is not None, "a change of users that changes nothing"
    return _CHANGES[kind](table, getattr(change, kind))


def names_in(change: store_pb2.AuthChange) -> set[str]:
    """Return the names of all users and roles that a change request mentions."""
    request = getattr(change, change.WhichOneof("change") or "")
    return {value for field, value in request.ListFields() if field.name in ("name", "user", "role")}


def _enable(table: UserTable, _: rpc_pb2.AuthEnableRequest) -> UserTable:
    if table.is_on:
        return table
    root = table.users.get(ROOT)
    if root is None:
        raise FailedPrecondition(ROOT_USER_NOT_FOUND)
    if ROOT not in root.roles:
        raise FailedPrecondition(ROOT_ROLE_NOT_FOUND)
    return replace(table, is_on=True, since=table.revision)


def _disable(table: UserTable, _: rpc_pb2.AuthDisableRequest) -> UserTable:
    return _next(table, is_on=False) if table.is_on else table


# --- users ------------------------------------------------------------------------------------------------------------


def _user_add(table: UserTable, request: rpc_pb2.AuthUserAddRequest) -> UserTable:
    if not request.name:
        raise InvalidArgument(USER_NAME_EMPTY)
    _check_name(request.name)
    if request.name in table.users:
        raise FailedPrecondition(USER_EXISTS)
    user = User(
        password=request.hashedPassword,
        is_without_password=request.options.no_password,
        since=table.revision + 1,
    )
    return _with_user(table, request.name, user)


def _user_delete(table: UserTable, request: rpc_pb2.AuthUserDeleteRequest) -> UserTable:
    if table.is_on and request.name == ROOT:
        raise InvalidArgument(INVALID_AUTH_MANAGEMENT)
    _user(table, request.name)
    return _next(table, users={name: user for name, user in table.users.items() if name != request.name})


def _user_change_password(table: UserTable, request: rpc_pb2.AuthUserChangePasswordRequest) -> UserTable:
    user = _user(table, request.name)
    password = "" if user.is_without_password else request.hashedPassword
    return _with_user(table, request.name, replace(user, password=password, since=table.revision + 1))


def _user_grant_role(table: UserTable, request: rpc_pb2.AuthUserGrantRoleRequest) -> UserTable:
    user = _user(table, request.user)
    if request.role != ROOT:
        _role(table, request.role)
    if request.role in user.roles:
        return table
    return _with_user(table, request.user, replace(user, roles=tuple(sorted((*user.roles, request.role)))))


def _user_revoke_role(table: UserTable, request: rpc_pb2.AuthUserRevokeRoleRequest) -> UserTable:
    if table.is_on and request.name == request.role == ROOT:
        raise InvalidArgument(INVALID_AUTH_MANAGEMENT)
    user = _user(table, request.name)
    if request.role not in user.roles:
        raise FailedPrecondition(ROLE_NOT_GRANTED)
    return _with_user(table, request.name, _without_role(user, request.role))


# --- roles ------------------------------------------------------------------------------------------------------------


def _role_add(table: UserTable, request: rpc_pb2.AuthRoleAddRequest) -> UserTable:
    if not request.name:
        raise InvalidArgument(ROLE_NAME_EMPTY)
    _check_name(request.name)
    if request.name in table.roles:
        raise FailedPrecondition(ROLE_EXISTS)
    return _with_role(table, request.name, Role())


def _role_delete(table: UserTable, request: rpc_pb2.AuthRoleDeleteRequest) -> UserTable:
    if table.is_on and request.role == ROOT:
        raise InvalidArgument(INVALID_AUTH_MANAGEMENT)
    _role(table, request.role)
    return _next(
        table,
        roles={name: role for name, role in table.roles.items() if name != request.role},
        users={name: _without_role(user, request.role) for name, user in table.users.items()},
    )


def _role_grant_permission(table: UserTable, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> UserTable:
    """Add a permission to a role, and remove the role's previous permission for the same key range."""
    role = _role(table, request.name)
    if not request.HasField("perm"):
        raise InvalidArgument(PERMISSION_NOT_GIVEN)
    new = Permission(request.perm.key, request.perm.range_end, request.perm.permType)
    others = [one for one in role.permissions if one[:2] != new[:2]]
    return _with_role(table, request.name, Role(tuple(sorted((*others, new)))))


def _role_revoke_permission(table: UserTable, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> UserTable:
    """Remove a role's permission for exactly this range. As in etcd, a part of a range cannot be revoked."""
    role = _role(table, request.role)
    left = tuple(one for one in role.permissions if one[:2] != (request.key, request.range_end))
    if len(left) == len(role.permissions):
        raise FailedPrecondition(PERMISSION_NOT_GRANTED)
    return _with_role(table, request.role, Role(left))


_CHANGES: Final[Mapping[str, Callable[[UserTable, Any], UserTable]]] = {
    "enable": _enable,
    "disable": _disable,
    "user_add": _user_add,
    "user_delete": _user_delete,
    "user_change_password": _user_change_password,
    "user_grant_role": _user_grant_role,
    "user_revoke_role": _user_revoke_role,
    "role_add": _role_add,
    "role_delete": _role_delete,
    "role_grant_permission": _role_grant_permission,
    "role_revoke_permission": _role_revoke_permission,
}


def _next(table: UserTable, **fields: Any) -> UserTable:
    return replace(table, revision=table.revision + 1, **fields)


def _with_user(table: UserTable, name: str, user: User) -> UserTable:
    return _next(table, users={**table.users, name: user})


def _with_role(table: UserTable, name: str, role: Role) -> UserTable:
    return _next(table, roles={**table.roles, name: role})


def _without_role(user: User, role: str) -> User:
    if role not in user.roles:
        return user
    return replace(user, roles=tuple(one for one in user.roles if one != role))


def _user(table: UserTable, name: str) -> User:
    user = table.users.get(name)
    if user is None:
        raise FailedPrecondition(USER_NOT_FOUND)
    return user


def _role(table: UserTable, name: str) -> Role:
    role = table.roles.get(name)
    if role is None:
        raise FailedPrecondition(ROLE_NOT_FOUND)
    return role


def _check_name(name: str) -> None:
    if len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidArgument(NAME_TOO_LONG)
