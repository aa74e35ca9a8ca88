"""Runs a drill: checks and locks the cluster, injects and heals a fault in each round, and always cleans up.

A *drill* is a failure test of a live cluster. A fault hits the leader, or a *zone* (failure domain). The `Breaker`
injects it, while the `Canary` clients record their operations.

At the fault, a watch resumes at another member from the oldest kept revision. With two voters, the member that is cut
off must not write the *tie-breaker*, the record outside the cluster that lets half of the voters continue. A local
cluster therefore pauses it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Protocol

from raftkv import aio
from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.errors import RequestError
from raftkv.lab.cluster.access import client_of
from raftkv.lab.cluster.probe import KvHash
from raftkv.lab.drill import measuring
from raftkv.lab.drill.canary import PAUSE_S, Canary
from raftkv.lab.drill.faults import Breaker
from raftkv.lab.drill.kept_result import keep_result
from raftkv.lab.drill.lasting import LeaseHolder, ResumedWatch
from raftkv.lab.drill.leader_tracker import PERIOD_S, LeaderTracker
from raftkv.lab.drill.lock import KEY, DrillLock
from raftkv.lab.drill.options import HALF, IDLE, DrillError, Options
from raftkv.lab.drill.takeover import FaultTimes, first_restart, has_taken_over
from raftkv.lab.drill.target import (
    Target,
    common_hash,
    reported_state,
    require_healthy,
    require_may_stop,
    require_state,
    wait_until_healthy,
    wait_until_redundant,
)
from raftkv.lab.drill.uninterrupted import finish, in_thread
from raftkv.lab.drill.verdict import INTERRUPTED, Mark, Round, hashes_in_words, judge
from raftkv.lab.drill.writer import Writer, background_load
from raftkv.lab.drill.zone_check import CATCH_UP_S, Obstacle, members_in, obstacle_to, outdated_evidence, zone_warnings
from raftkv.lab.errors import LabError
from raftkv.lab.linearizability import CheckLimits, check
from raftkv.raft.tie_breaker import VOTERS_TIED

WARM_OPERATIONS = 50
WARM_DEADLINE_S = 10.0
CALM_S = 1.0
"""Time to wait before each fault and after each recovery, in seconds, so that the cluster can settle."""
HOLD_S = 1.5
HOLD_MAX_S = 10.0
ZONE_PAUSE_S = 0.08
"""Pause of the test clients in the drill of a zone. The remaining members must accept all clients of that zone at once,
so the drill must not keep them busy. A measured outage can be too long by this time.
"""
HEALTHY_DEADLINE_S = 30.0
HASH_DEADLINE_S = 20.0
CHECK_LIMITS = CheckLimits(seconds=30.0)
POLL_INTERVAL_S = 0.1
REPORT_INTERVAL_S = 0.5
LOAD_TIMEOUT_S = 3.0
FULL_LOAD_S = 2.0
CLEAN_TIMEOUT_S = 20.0
EMPTY_SWEEPS = 3
SWEEP_PAUSE_S = 0.2
NOT_INJECTED = "the fault could stop the cluster, and was not injected"
NEED_NO_SUCCESSOR = frozenset({"transfer", "restart-all"})


class Observer(Protocol):
    """The interface of a class that shows the progress of a drill."""

    def phase(self, text: str) -> None:
        """Show the current step of the drill."""

    def rates(self, reads: float, writes: float) -> None:
        """Show the number of successful reads and writes per second."""

    def finished(self, found: Round) -> None:
        """Show the result of a completed drill round."""


class Drill:
    """One drill on one cluster. ``rounds`` contains the results so far, even if the drill ends early."""

    def __init__(self, options: Options, target: Target, breaker: Breaker, observer: Observer) -> None:
        self._options = options
        self._target = target
        self._breaker = breaker
        self._observer = observer
        self._endpoints = list(target.endpoints.values())
        self._all_zones: Sequence[str] = ()
        self.rounds: list[Round] = []
        self.left_behind: list[str] = []
        """Descriptions of everything that the drill could not clean up."""
        self.warnings: list[str] = []
        """Weaknesses of the cluster that this drill does not test. They do not change its verdict."""

    @property
    def planned(self) -> int:
        return len(self._options.faults) * self._options.rounds * max(1, len(self._options.zones))

    async def run(self) -> None:
        """Run the drill. Before any exception, all faults are healed on the nodes that respond.

        Raises:
            DrillError: the drill could not start or continue.
            RequestError: the cluster does not respond.
        """
        await in_thread(self._require_faults)
        self._observer.phase("checking the cluster")
        leader = await in_thread(require_healthy, self._target)
        if self._options.zones:
            self._all_zones = (await self._until_safe(self._options.zones)).zones
        elif cluster := await in_thread(reported_state, self._target):
            await in_thread(self._require_successor, leader, self._options.faults)
            self._all_zones = cluster.zones
            self.warnings = zone_warnings(cluster)
        async with client_of(self._endpoints, self._target.tls) as client:
            lock = await self._take_lock(client)
            try:
                async with client_of(self._endpoints, self._target.tls, timeout_s=LOAD_TIMEOUT_S) as load_client:
                    await self._all_rounds(client, load_client, lock)
            finally:
                await finish(self._clean(client, lock))

    def _require_faults(self) -> None:
        names = possible_victims(self._target, self._options.zones)
        obstacles = {fault: self._breaker.obstacle(fault, names) for fault in self._options.faults}
        found = [f"{fault}: {why}" for fault, why in obstacles.items() if why is not None]
        if found:
            raise DrillError(f"cannot inject this fault: {'; '.join(found)}")

    def _require_successor(self, leader: str, faults: Iterable[str]) -> None:
        """Wait until the others could continue without the leader, if one of these faults needs that."""
        if not NEED_NO_SUCCESSOR.issuperset(faults):
            require_may_stop(self._target, leader, deadline_s=CATCH_UP_S)

    async def _until_safe(self, zones: Sequence[str]) -> Cluster:
        """Wait until each of these zones may fail, and return the cluster's state."""
        return await self._until_clear(partial(obstacle_to, zones=zones), NOT_INJECTED)

    async def _until_confirmed(self, zone: str) -> Cluster:
        """Like `_until_safe`, and then wait for evidence that is newer than that verdict."""
        earlier = await self._until_safe([zone])
        return await self._until_clear(
            lambda cluster: obstacle_to(cluster, [zone]) or outdated_evidence(cluster, zone, earlier), NOT_INJECTED
        )

    async def _until_clear(self, obstacle_in: Callable[[Cluster], Obstacle | None], failure: str) -> Cluster:
        """Return the first state without an obstacle. Raises DrillError with `failure` if one lasts too long."""
        began, patience_s = time.monotonic(), 0.0
        while True:
            cluster = await in_thread(require_state, self._target)
            obstacle = obstacle_in(cluster)
            if obstacle is None:
                return cluster
            if obstacle.patience_s > patience_s:
                patience_s = obstacle.patience_s
                self._observer.phase(f"waiting up to {patience_s:g} s: {obstacle.why}")
            elif time.monotonic() - began > patience_s:
                raise DrillError(f"{failure}: {obstacle.why}")
            await asyncio.sleep(REPORT_INTERVAL_S)

    async def _take_lock(self, client: aio.AsyncClient) -> DrillLock:
        """Take the lock, if no drill is running, and there are no keys that the cleanup would delete."""
        lock = DrillLock(client)
        await lock.refuse_if_renewed()  # The keys might be those of a running drill.
        await self._require_empty(client)
        self._observer.phase("taking the lock")
        await lock.take()
        try:
            await self._require_empty(client)
        except BaseException:
            await finish(lock.give_back())
            raise
        return lock

    async def _require_empty(self, client: aio.AsyncClient) -> None:
        there = await client.count(prefix=self._options.prefix)
        if there:
            raise DrillError(
                f"there are {there} keys under the prefix {self._options.prefix!r}, which the drill would delete: "
                "choose another --prefix, or delete them if an earlier drill has left them"
            )

    async def _clean(self, client: aio.AsyncClient, lock: DrillLock) -> None:
        """Delete the keys of the drill, save its result and release its lock."""
        self._observer.phase("cleaning up")
        try:
            await sweep(client, self._options.prefix)
        except RequestError as error:
            self.left_behind.append(f"keys under {self._options.prefix!r} could not be removed: {error}")
        try:
            await keep_result(client, self.rounds, self.planned, self._all_zones)
        except RequestError as error:
            self.left_behind.append(f"the result could not be saved in the cluster: {error}")
        try:
            await lock.give_back()
        except RequestError as error:
            self.left_behind.append(f"the key {KEY} could not be removed: {error}")

    async def _all_rounds(self, client: aio.AsyncClient, load_client: aio.AsyncClient, lock: DrillLock) -> None:
        load = background_load(load_client, f"{self._options.prefix}load/")
        try:
            rate = await self._load_rate(load)
            if rate:
                load.start(rate)
            for number in range(self._options.rounds):
                for fault, zone in product(self._options.faults, self._options.zones or [""]):
                    lock.check()
                    found = Round(fault=fault, number=number + 1, zone=zone)
                    self.rounds.append(found)
                    await self._judged_round(found)
                    await client.delete(prefix=self._prefix_of(found), timeout=CLEAN_TIMEOUT_S)
        finally:
            await load.stop()

    async def _load_rate(self, load: Writer) -> float:
        match self._options.load:
            case str(word) if word == IDLE:
                return 0.0
            case str(word) if word == HALF:
                self._observer.phase("measuring how many writes the cluster accepts, to load it with half of them")
                return await load.full_rate(FULL_LOAD_S) / 2
            case rate:
                return float(rate)

    def _prefix_of(self, found: Round) -> str:
        return f"{self._options.prefix}{found.fault}/{found.number}/" + (f"{found.zone}/" if found.zone else "")

    # One round

    async def _judged_round(self, found: Round) -> None:
        """Run one round, and add its problems to `found`. A cluster that does not recover ends the drill."""
        try:
            leader = await in_thread(self._healthy)
            await (self._zone_round(found) if found.zone else self._round(found, [leader]))
        except asyncio.CancelledError:
            found.problems = found.problems or [INTERRUPTED]
            raise
        except LabError as error:
            found.problems.append(str(error))
            self._observer.finished(found)
            raise
        self._observer.finished(found)

    async def _zone_round(self, found: Round) -> None:
        before = await self._until_safe([found.zone])
        await self._round(found, members_in(before, found.zone))
        # The tie-breaker or a short --replace-after has demoted the zone's voters. The round ends when they are back.
        await self._until_clear(
            partial(obstacle_to, zones=self._options.zones, voters_min=len(before.membership.voters)),
            "the cluster has not regained its redundancy",
        )

    async def _round(self, found: Round, victims: Sequence[str]) -> None:
        """Measure one fault. The lease begins at a member that it will hit, and the watch resumes at another one."""
        target, prefix = self._target, self._prefix_of(found)
        victims_first = [target.endpoints[name] for name in dict.fromkeys([*victims, *target.names])]
        canary = Canary(victims_first, prefix, tls=target.tls, pause_s=ZONE_PAUSE_S if found.zone else PAUSE_S)
        tracker = LeaderTracker(target.endpoints, target.tls, period_s=2 * ZONE_PAUSE_S if found.zone else PERIOD_S)
        holder = LeaseHolder(victims_first, prefix, target.tls)
        watch = ResumedWatch(victims_first[::-1], prefix, target.tls)
        showing = asyncio.create_task(self._show_rates(canary))
        try:
            canary.start()
            self._say(found, "reading and writing before the fault")
            await self._warm_up(canary)
            await holder.start()
            fault = await self._break_and_heal(found, canary, tracker, watch)
            stopped_at = time.monotonic()
            self._say(found, "waiting for the watch and the lease")
            found.watch_silence_s = await watch.silence_s()
            found.has_lease_survived = await holder.has_survived(fault.began)
            await self._check_takeover(found, canary, fault)
            hit = victims if found.zone else [found.leader_before]
            if found.has_taken_over and found.fault.startswith("partition") and tracker.leader_at(fault.ended) in hit:
                found.has_taken_over = False  # It has won the tie-breaker, and acknowledged those writes itself.
            self._say(found, "comparing the nodes and checking the history")
            await canary.read_everything()
            found.lost = await canary.lost_writes()
            verdict = await in_thread(lambda: check(canary.operations, limits=CHECK_LIMITS))
            found.linearizable, found.explanation = verdict.judgement.value, verdict.explanation
            self._measure(found, canary, fault.began, stopped_at)
            found.hashes = hashes_in_words(await in_thread(self._hashes))
            found.problems += judge(found, max_outage_s=self._options.max_outage_s)
        except RequestError as error:
            found.problems.append(f"the cluster did not answer: {error}")
        finally:
            showing.cancel()
            await finish(_close(canary, tracker, holder, watch))

    async def _aim(self, found: Round) -> Callable[[], str]:
        """Return a function that injects the fault. Leadership and votes might have moved during the warm-up."""
        found.leader_before = await in_thread(require_healthy, self._target, HEALTHY_DEADLINE_S)
        if not found.zone:
            await in_thread(self._require_successor, found.leader_before, [found.fault])
            self._say(found, f"breaking {found.leader_before}")
            return partial(self._breaker.make, found.fault, found.leader_before, found.number)
        cluster = await self._until_confirmed(found.zone)
        found.leader_before = next(iter(cluster.names({cluster.leader})), found.leader_before)
        # The leader is hit last, so that no member of its zone can succeed it for a moment.
        names = sorted(members_in(cluster, found.zone), key=lambda name: name == found.leader_before)
        self._say(found, f"breaking {', '.join(names)}")
        return partial(self._breaker.make_in_zone, found.fault, names)

    async def _break_and_heal(
        self, found: Round, canary: Canary, tracker: LeaderTracker, watch: ResumedWatch
    ) -> FaultTimes:
        """Inject a fault, and heal it even after an exception."""
        inject = await self._aim(found)
        term = tracker.term
        fault_at = time.monotonic()
        try:
            found.did = await in_thread(inject)
            injected_at = time.monotonic()
            found.marks.append(Mark(at_s=0.0, kind="fault", text=found.did))
            self._say(found, found.did)
            # During ``restart-all`` every node is down, so no operation can succeed.
            if found.fault != "restart-all":
                watch.resume()
                await self._hold(canary, fault_at)
        finally:
            self._say(found, "healing the cluster")
            healed_at = time.monotonic()
            await finish(in_thread(self._breaker.restore))
        if found.fault == "restart-all":
            found.not_before_s = time.monotonic() - fault_at
            watch.resume()
        if found.fault == "lose-disk":
            await in_thread(self._redundant)
            found.marks.append(
                Mark(at_s=time.monotonic() - fault_at, kind="healed", text="as many members vote as before")
            )
        found.leader_after = await in_thread(self._healthy)
        # With a tie-breaker, half of the voters can continue alone. The other voters then return as learners.
        if self._target.voters in VOTERS_TIED and not found.zone:
            await in_thread(self._redundant)
        await asyncio.sleep(CALM_S)
        canary.check()
        await canary.stop()
        for seen in tracker.led_since(fault_at):
            text = f"{seen.leader} is the leader of term {seen.term}"
            found.marks.append(Mark(at_s=seen.at - fault_at, kind="leader", text=text))
            if found.leader_known_s is None:
                found.leader_known_s = seen.at - fault_at
        found.terms = tracker.term - term
        ended = min(healed_at, fault_at + self._breaker.lasts_s(found.fault))
        return FaultTimes(began=fault_at, injected=injected_at, ended=ended)

    async def _check_takeover(self, found: Round, canary: Canary, fault: FaultTimes) -> None:
        timeout_s = 0.0
        if cluster := await in_thread(reported_state, self._target):
            restarted_at = first_restart(cluster, since=fault.began)
            fault = replace(fault, ended=min(fault.ended, restarted_at))
            timeout_s = max(report.settings.election_timeout for report in cluster.reports)
        found.fault_s = fault.ended - fault.began
        found.marks.insert(1, Mark(at_s=found.fault_s, kind="healed", text="healed"))
        if found.fault == "restart-all":
            return
        found.has_taken_over = has_taken_over(canary.operations, fault, election_timeout_s=timeout_s)
        if found.has_taken_over is None:
            self.warnings.append(
                f"{found.title} tested no failover: it lasted {found.fault_s:.1f} s, "
                f"and --election-timeout is {timeout_s:g} s"
            )

    async def _warm_up(self, canary: Canary) -> None:
        end = time.monotonic() + WARM_DEADLINE_S
        while min(canary.succeeded["put"], canary.succeeded["get"]) < WARM_OPERATIONS:
            canary.check()
            if time.monotonic() > end:
                told = ", ".join(f"{count} x {kind}" for kind, count in canary.errors.items())
                raise DrillError(f"the cluster answered too few requests before the fault: {told or 'no errors'}")
            await asyncio.sleep(POLL_INTERVAL_S)
        await asyncio.sleep(CALM_S)

    async def _hold(self, canary: Canary, fault_at: float) -> None:
        """Keep the fault active until reads and writes have succeeded for a while, or until a time limit."""
        successful_polls, before = 0, canary.succeeded.copy()
        while (held_s := time.monotonic() - fault_at) < HOLD_MAX_S and (held_s < HOLD_S or successful_polls < 5):
            await asyncio.sleep(POLL_INTERVAL_S)
            canary.check()
            successful_polls = (
                successful_polls + 1 if all(canary.succeeded[op] > before[op] for op in ("put", "get")) else 0
            )
            before = canary.succeeded.copy()

    async def _show_rates(self, canary: Canary) -> None:
        period_s = 0.5
        while True:
            before = canary.succeeded.copy()
            await asyncio.sleep(period_s)
            self._observer.rates(*((canary.succeeded[op] - before[op]) / period_s for op in ("get", "put")))

    def _measure(self, found: Round, canary: Canary, fault_at: float, end: float) -> None:
        """Measure until `end`, when the clients stopped. The pause before their final reads is no outage."""
        operations = [operation for operation in canary.operations if operation.call < end]
        start = min(operation.call for operation in operations)
        found.operations, found.unknown = len(operations), sum(operation.unknown for operation in operations)
        found.errors = dict(canary.errors)
        writes, reads = (measuring.outage(operations, op, since=fault_at, until=end) for op in ("put", "get"))
        found.write_outage_s, found.read_outage_s = writes.seconds, reads.seconds
        found.write_gap = (writes.start - fault_at, writes.end - fault_at)
        found.read_gap = (reads.start - fault_at, reads.end - fault_at)
        found.bin_s = measuring.fitting_bin_s(operations, pause_s=canary.pause_s)
        found.bins = measuring.bins(operations, fault_at=fault_at, start=start, end=end, bin_s=found.bin_s)

    def _hashes(self) -> Mapping[str, KvHash | str]:
        return common_hash(self._target.endpoints, self._target.tls, deadline_s=HASH_DEADLINE_S)

    def _healthy(self) -> str:
        return wait_until_healthy(self._target, deadline_s=HEALTHY_DEADLINE_S)

    def _redundant(self) -> None:
        wait_until_redundant(self._target, deadline_s=HEALTHY_DEADLINE_S)

    def _say(self, found: Round, text: str) -> None:
        self._observer.phase(f"{found.title} {found.number}/{self._options.rounds}: {text}")


def possible_victims(target: Target, zones: Sequence[str]) -> list[str]:
    """Return the members of these zones. Without zones, return all members, because each might become the leader."""
    if not zones:
        return target.names
    cluster = require_state(target)
    return [name for zone in zones for name in members_in(cluster, zone)]


async def sweep(client: aio.AsyncClient, prefix: str) -> None:
    """Delete a prefix several times, because writes that timed out might still be applied. Raises RequestError."""
    end, empty = time.monotonic() + CLEAN_TIMEOUT_S, 0
    while empty < EMPTY_SWEEPS and time.monotonic() < end:
        done = await client.delete(prefix=prefix, timeout=CLEAN_TIMEOUT_S)
        empty = 0 if done.deleted else empty + 1
        await asyncio.sleep(SWEEP_PAUSE_S)


async def _close(*clients: Canary | LeaderTracker | LeaseHolder | ResumedWatch) -> None:
    for client in clients:
        await client.close()
