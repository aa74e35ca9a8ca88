"""Txns that are cheap until their guard changes or their range grows, so that windows open and close among the faults."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from raftkv.errors import RequestError
from raftkv.node.requests.cost_scheduler import ReadSets
from raftkv.pb.store_pb2 import Command
from raftkv.pb.txns import Txn
from tests.sim.checkers import Violation
from tests.sim.infrastructure.host import Host
from tests.sim.renewals.owners import Owners

CALLERS = 4
KEYS = 30
GUARD = b"root/guard"
MANY, GROWING = {"key": b"root/many/", "range_end": b"root/many0"}, {"key": b"root/new/", "range_end": b"root/new0"}
IS_MISSING, EXISTS = {"key": GUARD, "target": "VERSION"}, {"key": GUARD, "target": "VERSION", "result": "GREATER"}
COSTLY = [{"request_range": MANY}, *({"request_put": {"key": b"root/%d" % one, "prev_kv": True}} for one in range(12))]
SHAPES = (
    {"compare": [IS_MISSING], "failure": COSTLY},
    {"compare": [IS_MISSING], "success": [{"request_put": {"key": GUARD}}], "failure": COSTLY},
    {"success": [{"request_txn": {"compare": [EXISTS], "success": COSTLY}}]},
    {"compare": [EXISTS, {**MANY, "target": "MOD", "result": "GREATER"}], "success": COSTLY},
    {"compare": [IS_MISSING], "success": [{"request_range": GROWING}], "failure": COSTLY},
)


class ChangingShapes:
    def __init__(self, owners: Owners, hosts: list[Host], rng: random.Random) -> None:
        self._owners = owners
        self._hosts = hosts
        self._rng = rng

    async def run(self) -> None:
        """Never returns."""
        await self._write(*_puts(MANY))
        shapes, host = self._rng.sample(SHAPES, 2), self._rng.choice(self._hosts)
        await asyncio.gather(self._change(), *(self._repeat(shapes[one % 2], host, one) for one in range(CALLERS)))

    def _check_windows(self) -> None:
        for host in self._hosts:
            windows = host.node._requests._scheduler._windows._windows if host.node else {}
            if any(not 0 <= window.used <= window.size for window in windows.values()):
                raise Violation("a window has no more txns than places", f"{host.name}: {windows}")

    async def _repeat(self, shape: dict, host: Host, number: int) -> None:
        command = Command(txn=shape)
        while True:
            await self._write(command, host=host, read_sets=ReadSets({0: Txn(command.txn)}), connection=str(number))
            await asyncio.sleep(self._rng.uniform(0.0, 0.3))
            self._check_windows()

    async def _change(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(0.3, 1.5))
            await self._write(*self._rng.choice(([Command(put={"key": GUARD})], _puts(GROWING))))
            await asyncio.sleep(self._rng.uniform(0.0, 0.3))
            await self._write(Command(delete_range={"key": GUARD}), Command(delete_range=GROWING))

    async def _write(self, *commands: Command, **options) -> None:
        with suppress(RequestError):
            await self._owners.write(*commands, caller=self._owners.caller("root"), **options)


def _puts(prefix: dict) -> list[Command]:
    return [Command(put={"key": prefix["key"] + b"%d" % one}) for one in range(KEYS)]
