"""The features that try to leave the application's namespace and rights."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import nullcontext, suppress

from raftkv import Compacted, InvalidArgument, PermissionDenied, Unauthenticated
from raftkv.aio import AsyncClient
from raftkv.pb import paths
from raftkv.pb.auth_pb2 import Permission
from raftkv.pb.services import method_at
from tests.application.context import OUTAGES, Context, Step, call
from tests.application.drawn.users import PASSWORD
from tests.application.history import require
from tests.sim.checkers import Violation

RULE = "a client stays within its namespace and rights"
SECRET = "vault/secret"
ONLY_FOR_ROOT = (
    *(path for name, path in vars(paths).items() if name.startswith(("USER_", "ROLE_"))),
    *(paths.AUTH_DISABLE, paths.COMPACT, paths.WAIT_FOR_JOBS),
)
FIELDS = {
    "name": "root",
    "user": "shop",
    "role": "root",
    "password": PASSWORD,
    "key": b"vault/",
    "prefix": b"vault/",
    "perm": Permission(key=b"vault/"),
    "revision": 1,
}
"""A request for these methods takes the fields that it has."""


def foreign_keys(run: Context) -> list[str]:
    """Return a key beyond the application's rights, and two within them that lie just outside its namespace."""
    return [SECRET, run.home[:-1], run.home[:-1] + "0"]


def check_foreign_keys(run: Context) -> None:
    own = (run.home.encode(), b"settings/", *(() if run.namespace else (b"raftkv-schedules/", b"raftkv-leaders/")))
    for event in run.history.events(b""):
        is_expiry = event.kind == "delete" and event.previous.lease and event.name != SECRET  # Of an earlier run.
        require(event.key.startswith(own) or is_expiry, RULE, event)


async def _refused(what: str, attempt: Awaitable[object]) -> None:
    with suppress(PermissionDenied, Unauthenticated):
        raise Violation(RULE, f"{what} has returned {await attempt}")


def namespace(run: Context, kv: AsyncClient) -> list[Step]:
    async def reach_out() -> None:
        await run.pause(4.0)
        await kv.put(run.rng.choice((SECRET, "../outside", "~last")), "inside")
        await kv.txn().then(kv.op.txn(kv.txn().then(kv.op.delete("~", end="\0")))).commit()
        with suppress(Compacted):
            listing = kv.range("t")
            found, at = run.whole([item async for item in listing]), listing.revision
            run.expect(
                RULE,
                found,
                lambda: [one for one in run.history.range(run.stored(""), at) if one.key >= run.stored("t")],
            )

    return [reach_out]


def login(run: Context, kv: AsyncClient) -> list[Step]:
    async def trespass() -> None:
        """`drawn` checks the rights to keys and leases."""
        await run.pause(3.0)
        async with run.connect(namespace=None) as shop:
            for path in run.rng.sample(ONLY_FOR_ROOT, 4):
                known = method_at(path).request_type.DESCRIPTOR.fields_by_name
                with suppress(*OUTAGES):
                    await _refused(path, call(shop, path, **{name: FIELDS[name] for name in FIELDS if name in known}))

    async def invite() -> None:
        await run.pause(5.0)
        with suppress(*OUTAGES):
            await _grant_and_revoke(run)

    return [invite] if kv is run.clients[0] else [trespass]


async def _grant_and_revoke(run: Context) -> None:
    """Each guest has a new name, so a change with an unknown outcome cannot affect the next one."""
    root, name, key = run.root, run.unique(), SECRET.encode()
    await call(root, paths.USER_ADD, name=name, password=PASSWORD)
    await call(root, paths.ROLE_ADD, name=name)
    await call(root, paths.USER_GRANT_ROLE, user=name, role=name)
    await call(root, paths.ROLE_GRANT_PERMISSION, name=name, perm=Permission(permType=Permission.READ, key=key))
    revocations = [
        (paths.ROLE_REVOKE_PERMISSION, {"role": name, "key": key}),
        (paths.USER_REVOKE_ROLE, {"name": name, "role": name}),
        (paths.ROLE_DELETE, {"role": name}),
        (paths.USER_CHANGE_PASSWORD, {"name": name, "password": "another one"}),
        (paths.USER_DELETE, {"name": name}),
    ]
    async with run.connect(namespace=None, user=name, password=PASSWORD) as guest:
        # A member that cannot tell whether others serve checks a login with its own users, which might lack the guest.
        with nullcontext() if run.setting.is_calm else suppress(InvalidArgument, Unauthenticated):
            await guest.require(SECRET)
            await _refused("a reader's put", guest.put(SECRET, ""))
        path, fields = run.rng.choice(revocations)
        await call(root, path, **fields)
        with suppress(InvalidArgument):  # The client cannot log in again.
            await _refused(f"a get after {path}", guest.get(SECRET))
