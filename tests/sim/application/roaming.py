"""Checks how clients choose their members, by the rules and times of "Choosing a member" in the manual.

    start ──► the application and its faults ──► rest ──► the loss of a zone ──► rest ──► quiet ──► refusals

The limits are written out here, so that a wrong constant of the client does not change them.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from unittest.mock import patch

from raftkv import RequestError
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.engine import Engine
from raftkv.client.transport.pool import Pool
from tests.application.context import Setting
from tests.application.history import require
from tests.sim.application.roamer import PINNED, READER, ROLES, WATCHER, Roamer
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import POLL_INTERVAL_S, Cluster
from tests.sim.nodes.loop import PROCESS

FAR_S = 0.005
AS_NEAR_S = 0.0015
REST_S = 60.0
"""Behind a proxy, the clients get twice as long, because they take turns to measure their distance."""
QUIET_S = 3.0
REFUSED_S, RETURN_S = 5.5, 3.0
"""Pauses that double without a limit would end after 5 s and 10 s. The watcher's lease survives up to 6.6 s."""
DIAL_WINDOW_S, DIALS_MAX = 2.0, 12
"""For one endpoint. Pauses that double from 20 ms to 0.5 s allow ten dials, and searches add theirs."""
QUIET_DIALS_MAX = 3
"""For one endpoint: the search for the leader, and those for a nearer member of the calls and of the watches."""
LAG_S, LAG_AFTER_S = 0.25, 0.05
"""For how long the target of a move gets no entries before the move begins, and afterwards."""

START_RULE = "a client dials only its first endpoint if that answers"
DIAL_RULE = "a client's dials are bounded"
MOVE_RULE = "a client moves only to a better member"
REST_RULE = "clients come to rest near by"
FAILOVER_RULE = "clients are served soon after the loss of a zone"


class Roaming:
    """A `Roamer` of each role. The moves of the application's clients are checked, too."""

    def __init__(self, cluster: Cluster, setting: Setting) -> None:
        self._network = cluster.network
        self._distances_s = cluster.network.distances_s
        self._fail = cluster.checks.fail
        rng = random.Random(f"roaming {setting.seed}")
        self._roamers = [Roamer(role, self._draw_order(rng), setting) for role in ROLES]

    def _draw_order(self, rng: random.Random) -> list[str]:
        members = rng.sample(list(self._distances_s), len(self._distances_s))
        return sorted(members, key=self._distances_s.get, reverse=True) if rng.random() < 0.7 else members

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the clients on a healthy cluster."""
        tasks = [one.run(self._network.create_task, self._work(one)) for one in self._roamers]
        try:
            await self.served_within(REST_S, START_RULE)
            for one in self._roamers:
                require({member for _, member in one.dials} == {one.members[0]}, START_RULE, one, one.dials)
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        await self._wait_for_each(lambda one: not one.connected, 1.0, "a closed client has no connection")

    async def _work(self, roamer: Roamer) -> None:
        with self._reporting():
            await roamer.work()

    def busiest_member(self) -> str:
        connected = [member for one in self._roamers for member in one.connected]
        return max(connected, key=connected.count)

    async def served_within(self, limit_s: float, rule: str = FAILOVER_RULE) -> None:
        since = self._network.time()
        await self._wait_for_each(lambda one: one.served_at >= since, limit_s, rule)

    async def come_to_rest(self) -> None:
        """Wait until each client is near by, and has closed its other connections. No call may fail from then on."""
        await self.served_within(REST_S, REST_RULE)
        await self._wait_for_each(self._is_at_rest, 2 * REST_S if self._network.has_proxy else REST_S, REST_RULE)
        for one in self._roamers:
            one.may_fail = False

    async def stay_quiet(self) -> None:
        before = [(one.failovers, len(one.dials), one.connected) for one in self._roamers]
        await asyncio.sleep(QUIET_S)
        for one, (failovers, dial_count, connected) in zip(self._roamers, before, strict=True):
            require(one.failovers == failovers, REST_RULE, one, f"has given up {connected}")
            is_near = all(self._distances_s[member] < FAR_S for member in connected)
            count_max = 0 if one.role == PINNED or (one.role == READER and is_near) else QUIET_DIALS_MAX
            dialed = [member for _, member in one.dials[dial_count:]]
            require(all(dialed.count(member) <= count_max for member in dialed), DIAL_RULE, one, dialed)

    async def be_refused(self) -> None:
        """Break all connections, and refuse new ones for some seconds, as a proxy does that restarts."""
        self._network.refuses_clients = True
        for connection in [connection for one in self._roamers for connection in one.sockets]:
            connection.close()
        await asyncio.sleep(REFUSED_S)
        self._network.refuses_clients = False
        await self.served_within(RETURN_S, "clients return soon after an outage")

    def _is_at_rest(self, roamer: Roamer) -> bool:
        can_gain = any(self._is_much_nearer(other, own) for own in roamer.connected for other in roamer.members)
        connection_count = 2 if roamer.role == WATCHER else 1
        return len(roamer.connected) == connection_count and (roamer.role == PINNED or not can_gain)

    def _is_much_nearer(self, new: str, old: str) -> bool:
        return self._distances_s[old] > max(FAR_S, 2 * self._distances_s[new])

    async def _wait_for_each(self, holds: Callable[[Roamer], bool], limit_s: float, rule: str) -> None:
        end = self._network.time() + limit_s
        while waiting := [one for one in self._roamers if not holds(one)]:
            require(self._network.time() < end, rule, f"not within {limit_s} s", *waiting, self._distances_s)
            await asyncio.sleep(POLL_INTERVAL_S)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        """End the run at a violation. Raised inside the client, it might be lost."""
        try:
            yield
        except Violation as violation:
            self._fail(violation.name, str(violation).removeprefix(f"{violation.name}: "), violation)

    def observe(self, patches: ExitStack) -> None:
        """Check the dials and moves of clients until `patches` is closed."""
        move_to, replace_by, move = Pool.move_to, Pool._replace_by, Engine._move

        def checked_move_to(pool: Pool, better: Connection, *, is_leader: bool) -> None:
            with self._reporting():
                self._check_move(_member_of(pool.current), _member_of(better), is_leader)
            move_to(pool, better, is_leader=is_leader)

        def counted_replace_by(pool: Pool, *arguments) -> None:
            if roamer := _running_roamer():
                roamer.failovers += 1
            replace_by(pool, *arguments)

        async def move_to_laggard(engine: Engine, current: Connection, better: Connection, *rest, is_leader) -> None:
            roamer = None if is_leader else _running_roamer()
            async with self._lagging(_member_of(better), roamer) if roamer else nullcontext():
                await move(engine, current, better, *rest, is_leader=is_leader)

        self._network.on_dial = self._check_dial
        patches.enter_context(patch.multiple(Pool, move_to=checked_move_to, _replace_by=counted_replace_by))
        patches.enter_context(patch.object(Engine, "_move", move_to_laggard))

    def _check_move(self, old: str, new: str, is_leader: bool) -> None:
        is_as_near = self._distances_s[new] <= self._distances_s[old] + AS_NEAR_S
        is_better = is_as_near if is_leader else self._is_much_nearer(new, old)
        require(is_better, MOVE_RULE, f"from {old} to {new}, {is_leader=}", self._distances_s)
        roamer = _running_roamer()
        require(roamer is None or roamer.role != PINNED, MOVE_RULE, roamer)

    def _check_dial(self, member: str) -> None:
        if roamer := _running_roamer():
            now = self._network.time()
            roamer.dials.append((now, member))
            recent = [at for at, other in roamer.dials if other == member and at > now - DIAL_WINDOW_S]
            with self._reporting():
                require(len(recent) <= DIALS_MAX, DIAL_RULE, roamer, member, recent)

    @asynccontextmanager
    async def _lagging(self, member: str, roamer: Roamer) -> AsyncIterator[None]:
        """Let the target of a move miss a write that the client has read. By chance, this would hardly ever happen."""
        moves_at = self._network.time() + LAG_S
        self._network.lags_until[member] = max(self._network.lags_until[member], moves_at + LAG_AFTER_S)
        # The write waits if the quorum needs this member. The client's own steps judge errors.
        with self._reporting(), suppress(TimeoutError, RequestError):
            async with asyncio.timeout_at(moves_at):
                await roamer.read(writes_first=True)
        await asyncio.sleep(moves_at - self._network.time())
        yield
        with self._reporting(), suppress(RequestError):
            await roamer.read()


def _running_roamer() -> Roamer | None:
    process = PROCESS.get(None)
    return process if isinstance(process, Roamer) else None


def _member_of(connection: Connection) -> str:
    return connection.address.partition(":")[0]
