"""One run of `benchmarks.soak` on one cluster: fill it, keep it under load, then run the trials.

Every phase adds to `figures`, a flat dictionary of numbers that `benchmarks.soak.report` compares between systems.
"""

from __future__ import annotations

import asyncio
import math
import statistics
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

from benchmarks.harness import measure, sampling
from benchmarks.harness.systems import note
from benchmarks.loads.light_grpc import LightCaller
from benchmarks.loads.load import latencies_ms
from benchmarks.soak.clients import QuietClient, beside, seconds_until_get
from benchmarks.soak.data import Data, Shape
from benchmarks.soak.generator import NOT_SENT, Generator, Tally
from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.errors import LabError
from raftkv.net.grpc_status import CallEnded
from raftkv.pb import paths, rpc_pb2
from tests.rigs.gauges import cpu_seconds

TRIALS: Final = ("member-down", "flood", "restart")
FLOOD_FACTOR: Final = 3
_LEAD_IN_S: Final = 2.0
"""Duration of the normal load before a trial."""
_NORMAL_LAP_S: Final = 0.5


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The options of `benchmarks.soak` that are the same for all loads. See its `--help`."""

    callers: int
    connections: int
    minutes: float
    share: float
    every_s: float
    compact_every_s: float
    calibrate_s: float
    trials: Sequence[str]
    down_s: float
    flood_s: float
    wait_s: float


class Soak:
    """A run on a new cluster.

    Attributes:
        figures: the results of all phases so far. A time is infinite if the event did not happen within `wait_s`.
        details: samples and errors.
    """

    def __init__(self, cluster: LocalCluster, shape: Shape, plan: Plan) -> None:
        self.figures: dict[str, float] = {}
        self.details: dict[str, Any] = {"samples": [], "not_compacted": [], "aborted": None}
        self._cluster = cluster
        self._plan = plan
        self._data = Data(shape)
        self._endpoints = list(cluster.endpoints.values())
        """Endpoints of the members that no trial is about to kill."""

    async def run(self) -> None:
        """Run all phases. If the cluster fails, record the reason, and keep the results so far."""
        trials = {"member-down": self._member_down, "flood": self._flood, "restart": self._restart}
        try:
            await self._data.fill(measure.endpoints_leader_first(self._cluster))
            await asyncio.to_thread(measure.wait_until_quiet, self._cluster)
            async with beside(self._compact()):
                await self._steady()
                for name in self._plan.trials:
                    await trials[name]()
        except* (ConnectionError, LabError, RequestError) as group:
            error: BaseException = group
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            self.details["aborted"] = str(error)
            note(f"aborted: {error}")

    def _load(self) -> Generator:
        return Generator(self._endpoints, self._data, callers=self._plan.callers, connections=self._plan.connections)

    async def _leadership(self) -> measure.Leadership:
        return await asyncio.to_thread(measure.leadership, self._cluster)

    async def _follower(self) -> str:
        leader = await asyncio.to_thread(self._cluster.wait_for_leader)
        return next(name for name in self._cluster.names if name != leader)

    async def _compact(self) -> None:
        """Compact regularly, as Kubernetes does: up to the revision that the store had at the previous compaction."""
        previous, compacted = (await self._leadership()).revision, 0
        while True:
            await asyncio.sleep(self._plan.compact_every_s)
            try:
                with closing(LightCaller(self._endpoints[0])) as caller:
                    current = (await caller.call(paths.STATUS, rpc_pb2.StatusRequest())).header.revision
                    target, previous = self._data.compaction_target(previous, current), current
                    if target > compacted:
                        compacted = target
                        await caller.call(paths.COMPACT, rpc_pb2.CompactionRequest(revision=target))
            except CallEnded as error:
                self.details["not_compacted"].append(str(error))
                note(f"not compacted: {error}")

    # The constant load

    async def _steady(self) -> None:
        plan, samples = self._plan, self.details["samples"]
        quiet = QuietClient(self._cluster.endpoint(await self._follower()))
        before, total, rate = await self._leadership(), Tally(), 0.0
        async with self._load() as load, beside(quiet.put_and_get(), quiet.keep_lease()):
            if plan.share < 1:
                total.add(await load.lap(plan.calibrate_s))
                load.set_rate(rate := total.per_s * plan.share)
                note(f"full rate {total.per_s:,.0f}/s; {rate:,.0f}/s from now on")
            meter = _Meter(self._cluster, quiet)
            for _ in range(max(2, round(plan.minutes * 60 / plan.every_s))):
                tally = await load.lap(plan.every_s)
                samples.append(await meter.sample(tally))
                # Keep only the counts. The latencies of a long run would take gigabytes.
                del tally.succeeded[:]
                total.add(tally)
        total.add(load.tally)
        after = await self._leadership()
        unsure = quiet.errors["put"] + 1  # The last put of the quiet client might have been cancelled.
        acknowledged = total.writes + len(quiet.seconds["put"]) - unsure
        missing = measure.missing_revisions(before, after, acknowledged=acknowledged, failed=total.unknown + unsure)
        self.details |= {"rate": round(rate), "errors": dict(total.errors), "quiet_errors": dict(+quiet.errors)}
        self.figures |= steady_figures(samples) | {
            "elections": after.term - before.term,
            "refused": len(total.refused),
            "errors": total.errors.total() + quiet.errors.total() + len(self.details["not_compacted"]),
            "conflicts": total.conflicts,
            "lost_leases": quiet.lost_leases,
            "missing_revisions": missing,
        }

    # Trials

    async def _member_down(self) -> None:
        """Kill a follower, and start it again after a while. The whole load goes to the other members."""
        before, name = await self._leadership(), await self._spare_follower()
        async with self._load() as load:
            await load.lap(_LEAD_IN_S)
            note(f"member-down: {name} is down for {self._plan.down_s:g} s")
            await asyncio.to_thread(self._cluster.kill, name)
            await asyncio.sleep(self._plan.down_s)
            await load.lap(0)
            back_s = await self._start(name)
            meanwhile = await load.lap(0)
        self.figures |= {
            "back_s": back_s,
            "back_per_s": meanwhile.per_s,
            "back_elections": (await self._leadership()).term - before.term,
        }
        await self._rejoin(name)

    async def _restart(self) -> None:
        """Kill a follower when the load has just ended, and start it again at once."""
        name = await self._spare_follower()
        async with self._load() as load:
            await load.lap(_LEAD_IN_S)
        note(f"restart: {name} is killed")
        await asyncio.to_thread(self._cluster.kill, name)
        self.figures["start_s"] = await self._start(name)
        await self._rejoin(name)

    async def _spare_follower(self) -> str:
        """Choose a follower, and send it no more requests."""
        name = await self._follower()
        self._endpoints.remove(self._cluster.endpoint(name))
        return name

    async def _start(self, name: str) -> float:
        """Start a member, and return the seconds until it answers a linearizable get."""
        await asyncio.to_thread(self._cluster.start, [name], wait=False)
        seconds = await seconds_until_get(self._cluster.endpoint(name), self._plan.wait_s)
        note(f"{name} answers " + (f"after {seconds:.1f} s" if math.isfinite(seconds) else "too late"))
        return seconds

    async def _rejoin(self, name: str) -> None:
        """Let a member catch up without load, so that the next trial begins with a healthy cluster."""
        endpoint, limit_s = self._cluster.endpoint(name), 5 * self._plan.wait_s
        if math.isinf(await seconds_until_get(endpoint, limit_s)):
            raise LabError(f"{name} answers no get after {limit_s:g} s without load")
        self._endpoints.append(endpoint)

    async def _flood(self) -> None:
        """Begin calls at a multiple of the sustained rate, then return to the normal load."""
        plan, sustained = self._plan, self.figures["per_s"]
        quiet = QuietClient(self._cluster.endpoint(await self._follower()))
        clients = [quiet.put_and_get(), quiet.keep_lease(), quiet.lock_and_unlock()]
        before, total, samples = await self._leadership(), Tally(), []
        async with self._load() as load, beside(*clients, *map(quiet.probe_livez, self._endpoints)):
            await load.lap(_LEAD_IN_S)
            note(f"flood: {FLOOD_FACTOR * sustained:,.0f} calls/s for {plan.flood_s:g} s")
            load.set_rate(FLOOD_FACTOR * sustained)
            meter, laps = _Meter(self._cluster, quiet), max(2, round(plan.flood_s / plan.every_s))
            for left in reversed(range(laps)):
                tally = await load.lap(plan.flood_s / laps)
                if not left:
                    load.set_rate(None)
                    recovery = asyncio.create_task(self._seconds_until_normal(load))
                total.add(tally)
                samples.append(await meter.sample(tally))
            normal_s, afterwards = await recovery
        # A call of the flood that fails after the flood's end also counts.
        errors, refused = total.errors + afterwards.errors + load.tally.errors, total.refused + afterwards.refused
        per_s = statistics.fmean(one["per_s"] for one in samples[laps // 2 :])
        self.details |= {"flood_samples": samples, "flood_errors": dict(errors)}
        self.figures |= {
            "flood_per_s": per_s,
            "flood_share": per_s / max(1, sustained),
            "flood_p99_ms": _p99_ms(total.succeeded),
            "flood_refused": len(refused),
            "flood_refused_p99_ms": _p99_ms(refused),
            "flood_unsent": errors[NOT_SENT],
            "flood_errors": errors.total() - errors[NOT_SENT],
            "flood_conflicts": total.conflicts,
            **{f"flood_{kind}_p99_ms": _p99_ms(quiet.seconds[kind]) for kind in ("put", "lock", "livez")},
            "flood_quiet_errors": quiet.errors["put"] + quiet.errors["get"] + quiet.errors["lease"],
            "flood_lock_errors": quiet.errors["lock"],
            "flood_livez_errors": quiet.errors["livez"],
            "flood_lost_leases": quiet.lost_leases,
            "flood_load_cores": sum(one["used_cpu_s"]["load"] for one in samples) / total.seconds,
            "flood_private_mib": _private_mib(samples),
            "flood_growth_mib": _private_mib(samples[-1:]) - _private_mib(samples[: laps // 2]),
            "flood_elections": (await self._leadership()).term - before.term,
            "normal_s": normal_s,
        }

    async def _seconds_until_normal(self, load: Generator) -> tuple[float, Tally]:
        """Return the time until the first normal period begins, and the calls that ended before it."""
        before = Tally()
        while before.seconds < self._plan.wait_s:
            tally = await load.lap(_NORMAL_LAP_S)
            if load.unfinished <= self._plan.callers and is_normal(tally, self.figures):
                return before.seconds, before
            before.add(tally)
        return math.inf, before


def is_normal(tally: Tally, steady: dict[str, float]) -> bool:
    """Return whether a period had no failure, at least half of the sustained rate, and at most twice the usual p99."""
    is_fast = 2 * tally.per_s >= steady["per_s"] and _p99_ms(tally.succeeded) <= 2 * steady["p99_ms"]
    return is_fast and not tally.errors and not tally.refused


class _Meter:
    """Takes and prints samples, each with the resources that were used since the previous one."""

    def __init__(self, cluster: LocalCluster, quiet: QuietClient) -> None:
        self._cluster = cluster
        self._quiet = quiet
        self._pids = {name: cluster.pid(name) or 0 for name in cluster.names}
        self._at_s = 0.0
        self._cpu_s, self._device_bytes, self._quiet_calls = self._counters()

    def _counters(self) -> tuple[dict[str, float], int | None, dict[str, int]]:
        cpu_s = {name: cpu_seconds(pid) for name, pid in self._pids.items()} | {"load": time.process_time()}
        calls = {kind: len(self._quiet.seconds[kind]) for kind in ("put", "get")}
        return cpu_s, measure.device_bytes_written(self._cluster.directory), calls

    async def sample(self, tally: Tally) -> dict[str, Any]:
        cpu_s, device_bytes, calls = self._cpu_s, self._device_bytes, self._quiet_calls
        self._cpu_s, self._device_bytes, self._quiet_calls = self._counters()
        self._at_s += tally.seconds
        found = {
            "seconds": tally.seconds,
            "per_s": round(tally.per_s),
            **{name: round(ms, 2) for name, ms in latencies_ms(tally.succeeded).items()},
            "writes": tally.writes,
            "refused": len(tally.refused),
            "errors": dict(tally.errors),
            "used_cpu_s": {name: round(used - cpu_s[name], 3) for name, used in self._cpu_s.items()},
            "device_bytes": None if device_bytes is None else (self._device_bytes or 0) - device_bytes,
            "quiet_s": {kind: [round(s, 4) for s in self._quiet.seconds[kind][n:]] for kind, n in calls.items()},
        }
        found |= await asyncio.to_thread(sampling.sample, self._cluster, self._at_s)
        note(_sample_line(found))
        return found


def _sample_line(one: dict[str, Any]) -> str:
    writes = max(1, one["writes"])
    cpu = " ".join(
        f"{name}{'*' * (name == one['leader'])} {used / writes * 1e6:.0f}" for name, used in one["used_cpu_s"].items()
    )
    quiet = f"{_p99_ms(one['quiet_s']['put']):.0f}" if one["quiet_s"]["put"] else "none"
    disk = "" if one["device_bytes"] is None else f", {one['device_bytes'] / writes / len(one['nodes']):,.0f} B"
    return (
        f"{one['at_s']:>5.0f} s {one['per_s']:>7,}/s  p99 {one['p99_ms']:>5.0f} ms, quiet put "
        f"{quiet:>4}  per write: {cpu} µs{disk}  {_private_mib([one]):.0f} MiB  "
        f"term {one['term']}  refused {one['refused']}  errors {sum(one['errors'].values())}"
    )


def steady_figures(samples: Sequence[dict[str, Any]]) -> dict[str, float]:
    """Summarize the second half of the samples. The first and the slowest sample are taken from all of them."""
    half = samples[len(samples) // 2 :]
    writes, nodes = max(1, sum(one["writes"] for one in half)), list(half[0]["nodes"])

    def cpu_us(names: Sequence[str]) -> float:
        return float(sum(one["used_cpu_s"][name] for one in half for name in names)) / len(names) / writes * 1e6

    found = {
        "per_s": statistics.fmean([one["per_s"] for one in half], [one["seconds"] for one in half]),
        "first_per_s": samples[0]["per_s"],
        "slowest_share": min(one["per_s"] for one in samples) / max(1, samples[0]["per_s"]),
        "p50_ms": statistics.median(one["p50_ms"] for one in half),
        "p99_ms": statistics.median(one["p99_ms"] for one in half),
        **{
            f"quiet_{kind}_p99_ms": _p99_ms([s for one in half for s in one["quiet_s"][kind]])
            for kind in ("put", "get")
        },
        "node_cpu_us": cpu_us(nodes),
        "load_cpu_us": cpu_us(["load"]),
        "private_mib": _private_mib(half),
        "disk_mib": max(node["disk_mib"] for node in half[-1]["nodes"].values()),
    }
    if half[0]["device_bytes"] is not None:
        found["device_bytes"] = sum(one["device_bytes"] for one in half) / writes / len(nodes)
    return found


def _p99_ms(seconds: Sequence[float]) -> float:
    return latencies_ms(seconds)["p99_ms"]


def _private_mib(samples: Sequence[dict[str, Any]]) -> float:
    return float(max(node["private_mib"] for one in samples for node in one["nodes"].values()))
