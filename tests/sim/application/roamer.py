"""A client that is alone in its process, so that the network shows where it is connected, and how often it dials."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import raftkv.aio
from raftkv import Compacted, RequestError
from tests.application.context import Setting, is_of_fault
from tests.application.history import WATCH_RULE, require
from tests.sim.checkers import Violation
from tests.sim.infrastructure.network import HostProcess
from tests.sim.minority.hardware import CLIENTS

READER, WRITER, WATCHER, PINNED = ROLES = ("reader", "writer", "watcher", "pinned")
"""The watcher also holds a lease. The pinned client is a writer with `prefer_leader=False`."""
PAUSE_S = 0.4
TTL_S = 10

ORDER_RULE = "a move lets no serializable read go back"
ERROR_RULE = "a client that reaches a quorum gets no error"


class Roamer(HostProcess):
    """Attributes:
    members: its endpoints, in order.
    dials: the time and the member of each attempt to connect.
    failovers: how often it has connected other than by a voluntary move.
    served_at: when its last successful step began.
    may_fail: whether a step may end with the error of an outage.
    """

    def __init__(self, role: str, members: Sequence[str], setting: Setting) -> None:
        super().__init__(CLIENTS)
        self.role = role
        self.members = members
        self.dials: list[tuple[float, str]] = []
        self.failovers = 0
        self.served_at = 0.0
        self.may_fail = not setting.is_calm
        self._setting = setting
        self._key = f"shop/{setting.seed}/roamers/{role}"
        self._seen: dict[int, int] = {}
        """The highest version that it has read, by the number of failovers. These may let a read go back."""

    def __str__(self) -> str:
        return f"the {self.role} at {self.connected}"

    @property
    def connected(self) -> list[str]:
        return [one.peer_host for one in self.sockets]

    async def work(self) -> None:
        """Repeat the step of this role until cancelled."""
        endpoints = [f"{member}:2379" for member in self.members]
        options = self._setting.credentials("shop") | {"prefer_leader": self.role != PINNED, "timeout": 15.0}
        async with raftkv.aio.connect(endpoints, **options) as self._kv:
            while True:
                with self._tolerating_faults():
                    await (self._watch() if self.role == WATCHER else self._call())
                await asyncio.sleep(PAUSE_S)

    async def _call(self) -> None:
        began = asyncio.get_running_loop().time()
        await (self._kv.get(self._key) if self.role == READER else self._kv.put(self._key, ""))
        await self.read()
        self.served_at = began

    async def _watch(self) -> None:
        kv, key = self._kv, f"{self._key}/watched"
        with suppress(Compacted):
            async with kv.lease(TTL_S) as lease, kv.watch(key) as watch:
                while True:
                    began = asyncio.get_running_loop().time()
                    written = await kv.put(key, "")
                    while (batch := await watch.next()).revision < written.revision:
                        pass  # An earlier put with an unknown outcome.
                    require(batch.revision == written.revision, WATCH_RULE, self, written, batch)
                    lease.require()
                    self.served_at = began
                    await asyncio.sleep(PAUSE_S)

    async def read(self, *, writes_first: bool = False) -> None:
        if writes_first:
            await self._kv.put(self._key, "")
        failovers = self.failovers
        floor = self._seen.setdefault(failovers, 0)
        item = await self._kv.get(self._key, serializable=True)
        version = item.version if item else 0
        if failovers == self.failovers:
            require(version >= floor, ORDER_RULE, self, f"version {version} follows {floor}")
            self._seen[failovers] = max(self._seen[failovers], version)

    @contextmanager
    def _tolerating_faults(self) -> Iterator[None]:
        try:
            yield
        except RequestError as error:
            if not (self.may_fail and is_of_fault(error)):
                raise Violation(ERROR_RULE, f"{self}: {error!r}") from error
