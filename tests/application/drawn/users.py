"""Users with random roles, and a model of their rights."""

from __future__ import annotations

from dataclasses import dataclass, field

from raftkv.aio import AsyncClient
from raftkv.pb import paths
from raftkv.pb.auth_pb2 import Permission
from tests.application.context import Context, call
from tests.application.history import NO_END, Span

READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE
PASSWORD = "the password of a guest"


@dataclass(frozen=True)
class Rights:
    """`grants` has the type of each permission, by its role and its keys."""

    grants: dict[tuple[str, Span], int]

    def allow(self, access: int, span: Span) -> bool:
        """Of an empty span, only the start counts."""
        spans = [one for (_, one), kind in self.grants.items() if kind in (access, READWRITE)]
        points = [span[0], *(end for _, end in spans if span[0] < end < span[1])]
        return all(any(start <= point < end for start, end in spans) for point in points)


@dataclass
class User:
    """Attributes:
    metadata: for calls on a connection that all users share.
    versions: its rights after each change that was sent.
    settled: the index of the last acknowledged version.
    roles: empty if its rights never change.
    """

    kv: AsyncClient
    metadata: tuple[tuple[str, str], ...] = ()
    versions: list[Rights] = field(default_factory=lambda: [Rights({("root", (b"", NO_END)): READWRITE})])
    settled: int = 0
    roles: tuple[str, ...] = ()


async def log_in(run: Context, name: str, password: str) -> tuple[tuple[str, str], ...]:
    return (("token", (await call(run.root, paths.AUTHENTICATE, name=name, password=password)).token),)


async def add_user(run: Context, namespace: str | None, grants: dict[Span, int]) -> User:
    name = run.unique()
    roles = (name, f"{name} too")
    await call(run.root, paths.USER_ADD, name=name, password=PASSWORD)
    for role in roles:
        await call(run.root, paths.ROLE_ADD, name=role)
        await call(run.root, paths.USER_GRANT_ROLE, user=name, role=role)
    kv = run.connect(namespace=namespace, user=name, password=PASSWORD)
    user = User(kv, await log_in(run, name, PASSWORD), [Rights({})], roles=roles)
    for span, kind in grants.items():
        await change_rights(run, user, span, kind)
    return user


async def change_rights(run: Context, user: User, span: Span, kind: int) -> None:
    """Grant a permission to one of the user's roles, or revoke it if the role has it."""
    if user.settled < len(user.versions) - 1:
        return  # An earlier change with an unknown outcome could overtake this one.
    role, grants = run.rng.choice(user.roles), dict(user.versions[-1].grants)
    start, end = span
    keys = {"key": start, "range_end": {start + b"\0": b"", NO_END: b"\0"}.get(end, end)}
    if grants.pop((role, span), None) == kind:
        user.versions.append(Rights(grants))
        await call(run.root, paths.ROLE_REVOKE_PERMISSION, role=role, **keys)
    else:
        user.versions.append(Rights(grants | {(role, span): kind}))
        await call(run.root, paths.ROLE_GRANT_PERMISSION, name=role, perm=Permission(permType=kind, **keys))
    user.settled += 1
