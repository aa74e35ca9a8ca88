"""Stores users, roles and tokens, and applies commands that change them.

    "auth"                 AuthRecord: whether authentication is on, and the auth revision
    "auth/user/" + name    UserRecord
    "auth/role/" + name    RoleRecord
    "auth/token/" + id     TokenRecord, by the digest of a token; written with the next commit

There are no such records in a cluster without users and roles.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, TypeVar

from google.protobuf.message import DecodeError

from raftkv.errors import AUTH_FAILED, AUTH_NOT_ENABLED, CorruptionError, FailedPrecondition, InvalidArgument
from raftkv.pb import auth_pb2, rpc_pb2, store_pb2
from raftkv.state.auth.caller import Caller
from raftkv.state.auth.changes import changed, names_in
from raftkv.state.auth.key_set import KeySet
from raftkv.state.auth.tokens import Token, Tokens
from raftkv.state.auth.users import Permission, Role, User, UserTable
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.store import Store

_AUTH_KEY: Final = b"auth"
_USER_PREFIX: Final = b"auth/user/"
_ROLE_PREFIX: Final = b"auth/role/"
_TOKEN_PREFIX: Final = b"auth/token/"

T = TypeVar("T")


def load_users(store: Store) -> UserTable:
    """Return the stored users and roles. Raises CorruptionError if a record is damaged."""
    found = meta.get(store, _AUTH_KEY)
    if found is None:
        return UserTable()
    try:
        head = store_pb2.AuthRecord.FromString(found)
        return UserTable(
            is_on=head.is_on,
            revision=head.revision,
            since=head.since,
            users=_all(store, _USER_PREFIX, _decoded_user),
            roles=_all(store, _ROLE_PREFIX, _decoded_role),
        )
    except (DecodeError, UnicodeDecodeError) as error:
        raise CorruptionError(f"{store.environment.path}: the records of users are damaged: {error}") from error


def lease_is_in(store: Store, lease_id: int, keys: KeySet) -> bool:
    """Return whether all keys that are attached to a lease are in a set of keys."""
    leases = store.leases
    next_key = partial(leases.next_short_key, lease_id, may_be_deleted=keys.holds)  # Such a key changes no result.
    return keys.holds_all(next_key) and leases.holds_long_keys(lease_id, keys.holds)


def load_tokens(store: Store) -> Tokens:
    """Return the login tokens that are stored in the database. Raises CorruptionError if a record is damaged."""
    return Tokens(
        {key[len(_TOKEN_PREFIX) :]: Token.decode(value) for key, value in meta.committed(store, _TOKEN_PREFIX)}
    )


def write_tokens(store: Store, tokens: Tokens) -> None:
    """Update the login tokens in the database. Only tokens that have changed since the last call are written."""
    for digest, token in tokens.take_changed():
        if token is None:
            meta.delete(store, _TOKEN_PREFIX + digest)
        else:
            meta.put(store, _TOKEN_PREFIX + digest, token.encode())


def delete_tokens(store: Store) -> None:
    """Delete all tokens, when the state is restored as a new cluster."""
    for key, _ in meta.committed(store, _TOKEN_PREFIX):
        meta.delete(store, key)


def change_users(store: Store, table: UserTable, tokens: Tokens, change: store_pb2.AuthChange) -> UserTable:
    """Apply and store a change of users or roles. Removed users, and users with a new password, are logged out.

    Raises:
        InvalidArgument, FailedPrecondition: the change is rejected.
    """
    after = changed(table, change)
    if after is table:
        return table
    _write_head(store, after)
    names = names_in(change)
    concerns_all_users = change.HasField("role_delete")
    _write_changed(
        store, _USER_PREFIX, table.users, after.users, table.users if concerns_all_users else names, _encoded_user
    )
    _write_changed(store, _ROLE_PREFIX, table.roles, after.roles, names, _encoded_role)
    match change.WhichOneof("change"):
        case "disable":
            tokens.clear()
        case "user_delete":
            tokens.forget_user(change.user_delete.name)
        case "user_change_password":
            tokens.forget_user(change.user_change_password.name)
    return after


def write_users(store: Store, table: UserTable) -> None:
    """Write all users and roles to a store that has none."""
    _write_head(store, table)
    _write_changed(store, _USER_PREFIX, {}, table.users, table.users, _encoded_user)
    _write_changed(store, _ROLE_PREFIX, {}, table.roles, table.roles, _encoded_role)


def sign_in(
    store: Store, table: UserTable, tokens: Tokens, request: store_pb2.SignIn, *, limits_all: bool
) -> rpc_pb2.AuthenticateResponse:
    """Store the token of a new login, unless the password has changed since it was checked. See `Tokens.add`.

    Raises:
        FailedPrecondition, InvalidArgument: no token was stored.
    """
    if not table.is_on:
        raise FailedPrecondition(AUTH_NOT_ENABLED)
    user = table.users.get(request.user)
    if user is None or request.auth_revision < user.since:
        raise InvalidArgument(AUTH_FAILED)
    now_ms = store.leases.clock_ms
    caller = Caller(request.user, table.revision)
    tokens.add(request.digest, caller, ttl_ms=request.ttl_ms, now_ms=now_ms, limits_all=limits_all)
    return rpc_pb2.AuthenticateResponse(header=rpc_pb2.ResponseHeader(revision=store.revision))


def _write_head(store: Store, table: UserTable) -> None:
    head = store_pb2.AuthRecord(is_on=table.is_on, revision=table.revision, since=table.since)
    meta.put(store, _AUTH_KEY, head.SerializeToString(deterministic=True))


def _all(store: Store, prefix: bytes, decoded: Callable[[bytes], T]) -> dict[str, T]:
    return {key[len(prefix) :].decode(): decoded(value) for key, value in meta.committed(store, prefix)}


def _write_changed(
    store: Store,
    prefix: bytes,
    before: Mapping[str, T],
    after: Mapping[str, T],
    names: Iterable[str],
    encoded: Callable[[T], bytes],
) -> None:
    """For each name in `names`, write the user or role to the database if it has changed from `before` to `after`."""
    for name in names:
        one = after.get(name)
        if one is before.get(name):
            continue
        if one is None:
            meta.delete(store, prefix + name.encode())
        else:
            meta.put(store, prefix + name.encode(), encoded(one))


def _encoded_user(user: User) -> bytes:
    record = store_pb2.UserRecord(
        password=user.password,
        is_without_password=user.is_without_password,
        roles=user.roles,
        since=user.since,
    )
    return record.SerializeToString(deterministic=True)


def _decoded_user(data: bytes) -> User:
    record = store_pb2.UserRecord.FromString(data)
    return User(
        password=record.password,
        is_without_password=record.is_without_password,
        roles=tuple(record.roles),
        since=record.since,
    )


def _encoded_role(role: Role) -> bytes:
    permissions = [
        auth_pb2.Permission(key=key, range_end=range_end, permType=kind)  # type: ignore[arg-type]  # Any number goes.
        for key, range_end, kind in role.permissions
    ]
    return store_pb2.RoleRecord(permissions=permissions).SerializeToString(deterministic=True)


def _decoded_role(data: bytes) -> Role:
    record = store_pb2.RoleRecord.FromString(data)
    return Role(tuple(Permission(one.key, one.range_end, one.permType) for one in record.permissions))
