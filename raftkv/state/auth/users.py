"""The table of users and roles, and the permissions that follow from it. It is immutable, so any thread can use it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from operator import is_
from types import MappingProxyType
from typing import Final, NamedTuple

from raftkv.errors import UNKNOWN_LOGIN, USER_NAME_EMPTY, InvalidArgument, RequestError, Unauthenticated
from raftkv.pb.auth_pb2 import Permission as Types
from raftkv.state.auth.caller import Caller
from raftkv.state.auth.key_set import EVERYTHING, KeySet

ROOT: Final = "root"
"""Name of the administrator, who must exist before authentication can be enabled, and of the role that has all
permissions. The role `root` can be granted to a user without being created first.
"""
_READS: Final = frozenset({Types.READ, Types.READWRITE})
_WRITES: Final = frozenset({Types.WRITE, Types.READWRITE})


class Permission(NamedTuple):
    """Permission to read or write a range of keys. A role has at most one permission per range."""

    key: bytes
    range_end: bytes
    kind: int
    """Value of the API's enum `Permission.Type`, such as READ."""


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """Attributes:
    password: hash of the password; empty if the user has no password.
    is_without_password: whether the user can only log in with a certificate.
    roles: sorted names of the user's roles.
    since: auth revision at which the user was added or the password changed. A login from an earlier auth revision is
        no longer valid.
    """

    password: str = ""
    is_without_password: bool = False
    roles: tuple[str, ...] = ()
    since: int = 0


@dataclass(frozen=True, slots=True)
class Role:
    """A role. Its permissions are sorted, so that equal roles are stored as equal bytes."""

    permissions: tuple[Permission, ...] = ()


Roles = tuple[Role, ...]


class Rights(NamedTuple):
    """The permissions of one user."""

    is_root: bool
    reads: KeySet
    writes: KeySet


ALL_RIGHTS: Final = Rights(True, EVERYTHING, EVERYTHING)


@dataclass(frozen=True, slots=True, kw_only=True)
class UserTable:
    """All users and roles after a certain log entry. Each change of a user or role creates a new `UserTable`.

    Attributes:
        is_on: whether requests need a login.
        revision: counts the changes of users, roles and permissions. etcd begins with 1.
        since: the revision at which authentication was last enabled. Logins at an earlier revision are invalid.
    """

    is_on: bool = False
    revision: int = 1
    since: int = 0
    users: Mapping[str, User] = field(default_factory=lambda: MappingProxyType({}))
    roles: Mapping[str, Role] = field(default_factory=lambda: MappingProxyType({}))
    _rights_by_roles: dict[str, tuple[Roles, Rights]] = field(default_factory=dict, compare=False, repr=False)
    """Cache of each user's permissions, with the roles from which they were computed. Tables that are derived from this
    table share the cache.
    """
    _rights: dict[str, Rights] = field(default_factory=dict, init=False, compare=False, repr=False)
    """Cache of each user's permissions in this table, filled at the user's first request."""
    _puts: dict[Caller, KeySet] = field(default_factory=dict, init=False, compare=False, repr=False)
    """Cache of the keys that each caller may write, filled at the caller's first put."""

    def rights_of(self, caller: Caller) -> Rights:
        """Return the caller's current permissions.

        Raises:
            InvalidArgument: the caller has not logged in. etcd's clients recognize the text of this error, and log in
                again.
            Unauthenticated: after this login, the user was removed or got a new password, or authentication was enabled
                again.
        """
        if not self.is_on or caller.is_node:
            return ALL_RIGHTS
        name, revision, _ = caller
        if not name:
            raise InvalidArgument(USER_NAME_EMPTY)
        user = self.users.get(name)
        if user is None or revision < user.since or revision < self.since:
            raise Unauthenticated(UNKNOWN_LOGIN)
        rights = self._rights.get(name)
        if rights is None:
            rights = self._rights[name] = self._rights_of_user(name, user)
        return rights

    def may_put(self, caller: Caller, key: bytes) -> bool:
        """Return whether the caller may write this key. The read permission for `prev_kv` is not checked here."""
        writes = self._puts.get(caller)
        if writes is None:
            try:
                writes = self._puts[caller] = self.rights_of(caller).writes
            except RequestError:
                return False
        return writes.holds(key)

    def _rights_of_user(self, name: str, user: User) -> Rights:
        """Return the permissions of all roles of a user. They are cached until these roles change."""
        if ROOT in user.roles:
            return ALL_RIGHTS
        roles = tuple(self.roles[role] for role in user.roles if role in self.roles)
        known_roles, known_rights = self._rights_by_roles.get(name, ((), None))
        if known_rights is not None and len(roles) == len(known_roles) and all(map(is_, roles, known_roles)):
            return known_rights
        if len(self._rights_by_roles) > len(self.users):
            # The cache has more entries than there are users, so it contains users that were removed.
            self._rights_by_roles.clear()
        rights = _rights_of_roles(roles)
        self._rights_by_roles[name] = roles, rights
        return rights


def _rights_of_roles(roles: Roles) -> Rights:
    reads, writes = (
        [(key, range_end) for role in roles for key, range_end, kind in role.permissions if kind in kinds]
        for kinds in (_READS, _WRITES)
    )
    readable = KeySet(reads)
    return Rights(False, readable, readable if writes == reads else KeySet(writes))
