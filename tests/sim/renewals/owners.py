"""Clients that hold leases, and the ways in which they lose them."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from contextlib import suppress

from raftkv.errors import RequestError, Unavailable
from raftkv.pb import rpc_pb2
from raftkv.pb.evictable import ENDLESS_S, EVICTABLE_LEASES
from raftkv.pb.store_pb2 import BatchRequest, Command
from raftkv.server.space.eviction import Eviction
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.host import Host
from tests.sim.renewals.promises import Known, Promises

REQUEST_S = 3.0
PATIENT_S = 25.0
LATE_S = 2.0
"""An abandoned lease may outlast its TTL by this time, and the backlog."""
STEADY_TTL_S = 3
STEADY_USER = "app"
"""Has the steady leases, and some of the doomed ones."""


class Owners:
    def __init__(self, cluster: Cluster, promises: Promises, rng: random.Random, *, has_users: bool) -> None:
        self.has_users = has_users
        self._cluster = cluster
        self._promises = promises
        self._rng = rng
        self._now = cluster.network.time
        self._numbers = itertools.count(1)

    # Requests

    async def at(self, host: Host | None, work):
        """Run `work(program)` in the process of a member; by default of any. Raises RequestError."""
        program = (host or self._rng.choice(self._cluster.hosts)).program
        if program is None or program.node is None:
            raise Unavailable("the member is down")
        task = program.run(self._cluster.network.create_task, work(program))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([task], timeout=10 * REQUEST_S)
        if program.is_dead or not task.done():
            raise Unavailable("the member has ended")
        return task.result()

    async def write(
        self, *commands: Command, caller=THE_NODE, host: Host | None = None, timeout_s=REQUEST_S, **options
    ) -> None:
        raw = BatchRequest(commands=commands).SerializeToString()

        async def submit(program):
            node = program.server.node if program.server else None
            if node is None:
                raise Unavailable("the member has ended")
            return await node.submit(raw, len(commands), caller=caller, timeout_s=timeout_s, **options)

        for answer in await self.at(host, submit):
            if isinstance(answer, RequestError):
                raise answer

    async def renew(self, lease_id: int, caller: Caller, host: Host | None = None) -> bool:
        """Returns whether the renewal was confirmed."""

        async def renew(program):
            return program.server and await program.server._services.leases._renewals.renew(lease_id, caller)

        sent_at = self._now()
        with suppress(RequestError):
            answer = await self.at(host, renew)
            if isinstance(answer, bytes) and (ttl_s := rpc_pb2.LeaseKeepAliveResponse.FromString(answer).TTL):
                self._promises.confirmed(lease_id, ttl_s, sent_at=sent_at)
                return True
        return False

    def caller(self, user: str) -> Caller:
        return Caller(user, ALWAYS_VALID) if self.has_users else ANONYMOUS

    def _new_lease(self, first_id: int = 0) -> int:
        lease_id = first_id + next(self._numbers)
        self._promises.leases[lease_id] = Known()
        return lease_id

    async def _grant(self, lease_id: int, user: str, ttl_s: int, *, counts_stops: bool = False) -> None:
        grant = Command(lease_grant={"ID": lease_id, "TTL": ttl_s, "countsStops": counts_stops})
        await self.write(grant, self._attaching(lease_id, user), caller=self.caller(user))

    def _attaching(self, lease_id: int, user: str) -> Command:
        """Return one of the commands that attach a new key to a lease."""
        key = f"{user}/{next(self._numbers)}/".encode()
        put = {"key": key, "lease": lease_id}
        return self._rng.choice(
            (
                Command(put=put),
                Command(txn={"success": [{"request_txn": {"success": [{"request_put": put}]}}]}),
                Command(increment={"key": key, "by": 1, "creates": True, "lease_if_new": lease_id}),
                Command(lock={"prefix": key, "lease": lease_id}),
            )
        )

    # Leases that must survive

    async def steady_lease(self) -> int:
        lease_id = self._new_lease()
        await self._grant(lease_id, STEADY_USER, STEADY_TTL_S)
        return lease_id

    async def hold(self, lease_id: int, host: Host, spawn) -> None:
        """Renew a lease at one member, one renewal at a time, and keep attaching keys to it. Raises Violation."""
        caller, valid_until = self.caller(STEADY_USER), self._now() + STEADY_TTL_S
        while True:
            sent_at = self._now()
            spawn(self.write(self._attaching(lease_id, STEADY_USER), caller=caller, host=host))
            if not await self.renew(lease_id, caller, host) or self._now() > valid_until:
                raise Violation("a backlog takes no lease", f"{lease_id} at {host.name}, sent at {sent_at:.2f} s")
            valid_until = sent_at + STEADY_TTL_S
            await asyncio.sleep(STEADY_TTL_S / 3)

    async def get_short_lease(self, host: Host) -> None:
        """A lease must be alive when its grant is answered, however long that takes. Raises Violation."""
        lease_id, caller = self._new_lease(), self.caller(STEADY_USER)
        await self.write(Command(lease_grant={"ID": lease_id, "TTL": 2}), caller=caller, host=host, timeout_s=PATIENT_S)
        if not await self.renew(lease_id, caller, host):
            raise Violation("a backlog takes no new lease", f"{lease_id} at {host.name}")

    # Leases that end

    async def abandon(self, lease_id: int, *, faults_s: float) -> None:
        """Renew a steady lease once more. It must end before a write that is sent after its TTL. Raises Violation."""
        await self.renew(lease_id, self.caller(STEADY_USER))
        await asyncio.sleep(STEADY_TTL_S + LATE_S + faults_s)
        sent_at = self._now()
        await self.write(Command(put={"key": b"root/after"}), timeout_s=PATIENT_S)
        if self._promises.leases[lease_id].expired_at > self._now():
            raise Violation("an abandoned lease ends on time", f"{lease_id}, not before a write of {sent_at:.2f} s")

    async def live_and_lose(self, spare_users: list[str], spawn) -> None:
        """Get a lease, and keep renewing it at all members while something ends it."""
        rng = self._rng
        fates = [self._revoke, self._leave, self._neglect, self._neglect_key, self._evict, self._renew_first]
        if self.has_users:
            fates += [self._attach_foreign_key, *[self._forbid] * (2 if spare_users else 0)]
        fate = rng.choice(fates)
        user = spare_users.pop() if fate == self._forbid else STEADY_USER
        lease_id = self._new_lease(EVICTABLE_LEASES.start if fate == self._evict else 0)
        self._cluster.say(f"lease {lease_id} of {user}: {fate.__name__}")

        async def renew_a_few_times() -> None:
            for _ in range(6):
                spawn(self.renew(lease_id, self.caller(user)))
                await asyncio.sleep(rng.uniform(0.0, 0.4))

        await fate(lease_id, user, lambda: spawn(renew_a_few_times()))

    async def _grant_and_wait(self, lease_id: int, user: str, renew) -> None:
        await self._grant(lease_id, user, self._rng.randint(2, 4))
        await asyncio.sleep(self._rng.uniform(0.0, 2.0))
        renew()
        await asyncio.sleep(self._rng.uniform(0.0, 0.5))

    async def _end_by(self, lease_id: int, user: str, renew, command: Command) -> None:
        await self._grant_and_wait(lease_id, user, renew)
        await self.write(command, caller=self.caller(user), is_urgent=True)
        self._promises.leases[lease_id].revoked_at = self._now()
        renew()

    async def _revoke(self, lease_id: int, user: str, renew) -> None:
        await self._end_by(lease_id, user, renew, Command(lease_revoke={"ID": lease_id}))

    async def _leave(self, lease_id: int, user: str, renew) -> None:
        leaving = Command(lock={"prefix": f"{user}/lock/".encode(), "lease": lease_id, "leaves": True})
        await self._end_by(lease_id, user, renew, leaving)

    async def _neglect(self, lease_id: int, user: str, renew, *, counts_stops: bool = False) -> None:
        await self._grant(lease_id, user, 1, counts_stops=counts_stops)
        await asyncio.sleep(self._rng.uniform(1.0, 2.5))
        renew()

    async def _neglect_key(self, lease_id: int, user: str, renew) -> None:
        await self._neglect(lease_id, user, renew, counts_stops=True)

    async def _renew_first(self, lease_id: int, user: str, renew) -> None:
        """Another member has acknowledged the grant, or none has."""
        renew()
        lock = Command(lock={"prefix": f"{user}/lock/".encode(), "lease": lease_id, "grant_ttl": 2})
        await self.write(self._rng.choice((lock, Command(lease_grant={"ID": lease_id, "TTL": 2}))))

    async def _evict(self, lease_id: int, _user: str, renew) -> None:
        await self.write(Command(lease_grant={"ID": lease_id, "TTL": ENDLESS_S}))
        await asyncio.sleep(self._rng.uniform(0.0, 2.0))
        renew()
        await self.at(self._cluster.leader(), lambda program: Eviction(program.server.node).evict(math.inf, 0))

    async def _forbid(self, lease_id: int, user: str, renew) -> None:
        await self._grant_and_wait(lease_id, user, renew)
        keys = {"key": f"{user}/".encode(), "range_end": f"{user}0".encode()}
        changes = (
            {"user_delete": {"name": user}},
            {"user_revoke_role": {"name": user, "role": f"{user}s"}},
            {"role_delete": {"role": f"{user}s"}},
            {"role_revoke_permission": {"role": f"{user}s", **keys}},
            {"role_grant_permission": {"name": f"{user}s", "perm": {**keys, "permType": "READ"}}},
        )
        await self._forbid_by(lease_id, renew, Command(auth=self._rng.choice(changes)))

    async def _attach_foreign_key(self, lease_id: int, user: str, renew) -> None:
        await self._grant_and_wait(lease_id, user, renew)
        await self._forbid_by(lease_id, renew, self._attaching(lease_id, "root"))

    async def _forbid_by(self, lease_id: int, renew, command: Command) -> None:
        await self.write(command, caller=self.caller("root"), is_urgent=True)
        self._promises.leases[lease_id].forbidden_at = self._now()
        renew()
