"""The keys, users and leases that the drawn requests share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress

from raftkv import Outcome, Unavailable
from raftkv.client.transport.interface import GrpcChannel
from raftkv.client.transport.outcomes import failure_of
from raftkv.net.grpc_status import CallEnded, NotConnected
from raftkv.pb import paths
from tests.application.context import OUTAGES, PATIENCE_S, Context, call
from tests.application.drawn.model import LEASE_TTL_S
from tests.application.drawn.rules import below, span_of
from tests.application.drawn.users import READ, READWRITE, WRITE, User, add_user, change_rights, log_in

FOLDERS = (b"a/", b"b/", b"c/", b"q/")
QUEUE = FOLDERS[-1]
ACCESSES = (READ, WRITE, READWRITE, READWRITE)
USER_COUNT = 3
LEASE_COUNT = 3


class Area:
    """Attributes:
    stored: the prefix of its keys in the store. Either it is the `namespace`, or requests have it as their `prefix`.
    users: root is the first. Without a login, there is no other.
    seen: the highest revision in a response.
    leases: all that were granted.
    ending: the leases whose end was requested and not refused, once for each request.
    ended: those whose end was acknowledged.
    """

    def __init__(self, run: Context) -> None:
        self.run = run
        self.stored = run.stored("drawn/")
        self.namespace = self.stored if run.namespace else b""
        self.prefix = self.stored.removeprefix(self.namespace)
        self.users: list[User] = []
        self.seen = 0
        self.leases: list[int] = []
        self.ending: list[int] = []
        self.ended: set[int] = set()

    @property
    def floor(self) -> int:
        """The revision that every later linearizable request must see."""
        return max(self.seen, self.run.acknowledged)

    @property
    def live_leases(self) -> list[int]:
        return [lease for lease in self.leases if lease not in self.ending]

    async def prepare(self, clients: AsyncExitStack) -> None:
        """Create the users and leases, even if a busy host causes an election meanwhile."""
        async with asyncio.timeout(PATIENCE_S):
            while len(self.users) < (USER_COUNT if "login" in self.run.setting.features else 1):
                with suppress(*OUTAGES):
                    await self.grant_leases()
                    self.users.append(await self._new_user())
                    await clients.enter_async_context(self.users[-1].kv)

    async def _new_user(self) -> User:
        run, namespace = self.run, self.namespace.decode() or None
        if self.users:
            spans = [below(self.stored + folder) for folder in FOLDERS]
            return await add_user(run, namespace, dict(zip(spans, run.rng.sample(ACCESSES, len(spans)), strict=True)))
        password = run.setting.credentials("root").get("password")
        metadata = await log_in(run, "root", password) if password else ()
        return User(run.connect("root", namespace=namespace), metadata)

    async def grant_leases(self) -> None:
        while len(self.live_leases) < LEASE_COUNT:
            self.leases.append((await call(self.run.root, paths.LEASE_GRANT, TTL=LEASE_TTL_S)).ID)

    async def change_rights(self, user: User) -> None:
        """Revoke a permission, or grant one that can touch or overlap others."""
        rng = self.run.rng
        start, end = below(self.stored + rng.choice(FOLDERS))
        middle = start + b"%d" % rng.randrange(1, 6)
        new = rng.choice(((start, end), (start, middle), (middle, end), span_of(middle), span_of(end, b"\0")))
        old = [(span, kind) for (_, span), kind in user.versions[-1].grants.items()]
        await change_rights(self.run, user, *rng.choice([*old, *[(new, kind) for kind in ACCESSES]]))

    async def on_connection(self, work: Callable[[GrpcChannel], Awaitable[None]]) -> None:
        """Connect to one member, as etcd's clients do. Nothing is repeated, so a planned restart can end `work`."""
        run, access = self.run, self.users[0].kv._sender.access
        with suppress(*OUTAGES if run.setting.is_calm else ()), as_request_errors():
            try:
                async with asyncio.timeout(run.setting.timeout_s):
                    channel = await access.dial(run.rng.choice(access.endpoints))
            except (NotConnected, TimeoutError) as error:
                raise Unavailable(f"no connection: {error!r}") from None
            try:
                await work(channel)
            finally:
                await channel.close()


def usable(channel: GrpcChannel) -> GrpcChannel:
    if not (channel.is_open and channel.has_room):
        raise Unavailable("the connection has ended", outcome=Outcome.NOT_APPLIED)
    return channel


@contextmanager
def as_request_errors() -> Iterator[None]:
    try:
        yield
    except CallEnded as ended:
        raise failure_of(ended.end).error_of(ended.end.outcome) from None
