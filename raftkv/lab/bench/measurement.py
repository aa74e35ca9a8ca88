"""One benchmark run: it writes the keys, lets the workers call, and adds up their figures.

Each worker process gets its `Share` of the load. It reports after each *lap*, an interval of `LAP_S`, and at last sends
its totals as an `Ending`. The *timeline* has the figures over time. `allowance.py` explains the *budget* and the
*ceiling*, which limit how much the run writes.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, aclosing, suppress
from datetime import UTC, datetime

from raftkv.client import bulk
from raftkv.lab.bench import caveats
from raftkv.lab.bench.generator import Lap
from raftkv.lab.bench.inspection import Inspection
from raftkv.lab.bench.keyspace import Keyspace, new_prefix, write_keys
from raftkv.lab.bench.observer import Observer
from raftkv.lab.bench.result import ALL, Figures, GeneratorCpu, PeriodFigures, Result, percentiles_of
from raftkv.lab.bench.tally import Tally, Timeline
from raftkv.lab.bench.target import Target
from raftkv.lab.bench.worker import LAP_S, Ending, Share, Worker, running_worker
from raftkv.lab.bench.workloads import WORKLOADS, Plan
from raftkv.lab.errors import LabError
from raftkv.net.endpoints import SECURE
from raftkv.version import __version__
from raftkv.wording import size_text

OnProgress = Callable[[str, int, int, str], None]
"""Gets the present step, the amount that is done, the total, and their unit."""


class Measurement:
    """A run below the new `prefix`. The caller removes the keys afterwards, however it has ended.

    Raises:
        LabError: the keys alone exceed the budget.
    """

    def __init__(self, target: Target, plan: Plan, inspection: Inspection, on_progress: OnProgress) -> None:
        self.prefix = new_prefix()
        self._target = target
        self._plan = plan
        self._allowance = inspection.allowance
        self._on_progress = on_progress
        self._keyspace = Keyspace(self.prefix, plan.value_bytes, plan.seed)
        self._costs = inspection.costs
        self._member_count = len(inspection.member_names)
        self._observer = Observer(target, inspection.member_names)
        self._whole = Lap()
        self._timeline = Timeline(LAP_S)
        self._endings: dict[Worker, Ending] = {}
        self._read_until_s: dict[Worker, float] = {}
        self._stop_reason = ""
        self._keys_bytes = plan.keys * self._costs.key_bytes
        if self._keys_bytes > self._allowance.budget_bytes:
            raise LabError(
                f"--keys {plan.keys} with --value-size {plan.value_bytes} need up to {size_text(self._keys_bytes)}, "
                f"but this run may write {size_text(self._allowance.budget_bytes)}: {self._allowance.reason}"
            )

    def stop(self, reason: str) -> None:
        """End the run after this lap. A signal handler can call this."""
        self._stop_reason = self._stop_reason or reason

    async def run(self) -> Result | None:
        """Return the result, or None if the run was stopped before it measured anything.

        Raises:
            RequestError: the keys cannot be written.
            LabError: a worker has failed.
        """
        async with aclosing(self._observer), AsyncExitStack() as stack:
            workers = [await stack.enter_async_context(running_worker()) for _ in range(self._plan.processes)]
            await self._observer.refresh()
            await self._fill()
            if self._stop_reason:
                return None
            for number, worker in enumerate(workers):
                await worker.prepare(self._share(number))
            started_at = datetime.now(UTC)
            idle_before_s = caveats.host_idle_s()
            began = time.monotonic()
            following = asyncio.create_task(self._observer.follow())
            try:
                await self._collect(workers)
            finally:
                following.cancel()
                with suppress(asyncio.CancelledError):
                    await following
            return self._result(started_at, self._strain(idle_before_s, time.monotonic() - began))

    async def _fill(self) -> None:
        """Write the keys with one transaction at a time, which leaves room for the calls of an application."""
        keys = map(self._keyspace.key, range(self._plan.keys))
        written = 0
        async with self._target.client() as kv:
            for chunk in bulk.chunks(((key, self._keyspace.value(key)) for key in keys), 0):
                if self._stop_reason:
                    return
                await write_keys(kv, chunk)
                written += len(chunk.keys)
                self._on_progress("writing", written, self._plan.keys, "keys")

    def _share(self, process: int) -> Share:
        budget_bytes = (self._allowance.budget_bytes - self._keys_bytes) // self._plan.processes
        reachable = self._observer.connected_endpoints()
        return Share(self._target, self._plan, self.prefix, process, self._costs, budget_bytes, reachable)

    async def _collect(self, workers: list[Worker]) -> None:
        for worker in workers:
            worker.start()
        while not self._endings:
            await self._collect_lap(workers)
            self._check_space()
            self._show_progress()
            if self._stop_reason:
                for worker in workers:
                    worker.stop()

    async def _collect_lap(self, workers: list[Worker]) -> None:
        """Add a lap of each worker to the timeline. If one is long, the others must cover the same time."""
        tally = Tally()
        due = workers
        end_s = 0.0
        while due:
            await asyncio.gather(*(self._read(worker, workers, tally) for worker in due))
            end_s = end_s or max(self._read_until_s.values())
            due = [worker for worker in workers if worker not in self._endings]
            if not self._endings:  # The last period takes all that is left.
                due = [worker for worker in due if self._read_until_s[worker] < end_s - LAP_S / 2]
        self._timeline.extend(max(self._read_until_s.values()), tally)

    async def _read(self, worker: Worker, workers: list[Worker], tally: Tally) -> None:
        reading = await worker.next_reading()
        tally.merge(reading.lap.total())
        self._whole.merge(reading.lap)
        self._read_until_s[worker] = reading.end_s
        if reading.ending is not None:
            self._endings[worker] = reading.ending
            if reading.ending.is_out_of_space:  # A part of the load would look like a slower store.
                for other in workers:
                    other.stop()

    def _check_space(self) -> None:
        allowance, size_bytes, limit_bytes = self._allowance, self._observer.size_bytes, self._observer.limit_bytes
        if any(ending.is_out_of_space for ending in self._endings.values()):
            self.stop(f"its history might exceed {size_text(allowance.budget_bytes)}: {allowance.reason}")
        if size_bytes >= allowance.ceiling_share * limit_bytes:
            self.stop(
                f"the database has grown to {size_text(size_bytes)}, "
                f"which is over {100 * allowance.ceiling_share:.0f} % of its limit of {size_text(limit_bytes)}"
            )

    def _show_progress(self) -> None:
        now = PeriodFigures.of(self._timeline.periods[-1]).calls
        unit = f"s, {now.per_s:,.0f} calls/s, p99 {now.p99_ms:,.1f} ms"
        self._on_progress("measuring", int(self._timeline.end_s), round(self._plan.duration_s), unit)

    def _strain(self, idle_before_s: float | None, took_s: float) -> caveats.GeneratorUsage:
        endings, seconds, idle_s = self._endings.values(), self._timeline.end_s, caveats.host_idle_s()
        host_cores, idle_cores = len(caveats.usable_cores()), None
        if idle_s and idle_before_s:
            idle_after_load_s = host_cores * (took_s - seconds)
            idle_cores = max(0.0, idle_s - idle_before_s - idle_after_load_s) / seconds
        return caveats.GeneratorUsage(
            busy_share=max(ending.busy_share for ending in endings),
            cores=sum(ending.cores for ending in endings),
            host_cores=host_cores,
            host_idle_cores=idle_cores,
            lag_s=self._whole.longest_lag_s,
            behind_s=max(ending.behind_s for ending in endings),
        )

    def _result(self, started_at: datetime, strain: caveats.GeneratorUsage) -> Result:
        plan, seconds, total = self._plan, self._timeline.end_s, self._whole.total()
        tallies = {kind: self._whole.tallies[kind] for kind in WORKLOADS[plan.workload].percents} | {ALL: total}
        servers = self._observer.servers()
        batched = all(ending.was_batched for ending in self._endings.values())
        limit = caveats.generator_limit(plan, strain)
        routes: caveats.Routes = sum((ending.routes for ending in self._endings.values()), Counter())
        warnings = [
            caveats.short_run(total),
            limit,
            caveats.missed_rate(plan, strain),
            "--batch had no effect, because the servers take no batches" if plan.batch and not batched else "",
            *(f"{server.endpoint} did not answer" for server in servers if not server.name),
            *caveats.missed_endpoints(self._target.endpoints, routes),
        ]
        # At full speed, many callers get their answers in waves. A shorter period would show the gap between two.
        periods = self._timeline.periods_of_at_least(0.0 if plan.rate else 2 * total.percentile_s(50))
        return Result(
            version=__version__,
            started_at=f"{started_at:%Y-%m-%dT%H:%M:%SZ}",
            settings=plan,
            tls=self._target.endpoints[0].startswith(SECURE),
            batched=batched,
            servers=servers,
            seconds=round(seconds, 3),
            stopped_early=self._stop_reason,
            calls={kind: Figures.of(tally, seconds) for kind, tally in tallies.items()},
            errors={f"{trouble}: {text}": count for (trouble, text), count in total.errors.most_common()},
            warnings=[warning for warning in warnings if warning],
            generator=GeneratorCpu(round(strain.busy_share, 2), round(strain.cores, 2), was_limit=bool(limit)),
            leader_changes=list(self._observer.leader_changes),
            percentiles=percentiles_of(total),
            timeline=[PeriodFigures.of(period) for period in periods],
            members=self._member_count,
            calls_by_endpoint=caveats.calls_by_endpoint(self._target.endpoints, routes),
        )
