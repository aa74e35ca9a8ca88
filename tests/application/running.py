"""Runs the features beside a disturbance, and checks the results."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

from raftkv import Compacted, RequestError
from tests.application import coordination, keys, read_write_locks, reports, rights, scheduling, stale
from tests.application.context import PATIENCE_S, Context, Setting, Step
from tests.application.drawn.area import Area
from tests.application.drawn.calls import requests
from tests.application.drawn.watches import watches
from tests.application.history import WATCH_RULE, History, require
from tests.sim.checkers import Violation

STEPS = {
    "login": rights.login,
    "namespace": rights.namespace,
    "transactions": keys.transactions,
    "counters": keys.counters,
    "listings": keys.listings,
    "watches": keys.watches,
    "leases": coordination.leases,
    "locks": coordination.locks,
    "elections": coordination.elections,
    "jobs": scheduling.jobs,
    "schedule": scheduling.schedule,
    "stale workers": stale.workers,
    "stale holders": stale.holders,
}
FEATURES = (*STEPS, "long keys")
FALLBACKS = "fallbacks"
"""A feature that is not drawn. Its caller lets the members refuse waiters for locks, which must then use watches."""
STEP_PAUSE_S = 1.5
POLL_INTERVAL_S = 0.05


def draw_features(rng: random.Random) -> list[str]:
    return [name for name in FEATURES if rng.random() < 0.5]


async def run_application(setting: Setting, disturb: Callable[[Context], Awaitable[None]]) -> Context:
    """Run until `disturb` has returned, which must leave the cluster whole. Raises Violation."""
    run = Context(setting)
    try:
        async with run.root, asyncio.TaskGroup() as group:
            await _begin_history(run)
            recording = group.create_task(_record(run))
            await _work(run, disturb)
            await _end_history(run)
            recording.cancel()
    except ExceptionGroup as errors:
        error = errors
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        raise error from error.__cause__
    rights.check_foreign_keys(run)
    for check in run.checks:
        check()
    return run


async def compact(run: Context) -> None:
    """Compact a part of the recorded history."""
    revision = max(1, run.history.revision - run.rng.choice((0, 10, 100)))
    run.compacted = max(run.compacted, revision)
    with suppress(Compacted), run.tolerating_faults():
        await run.root.compact(revision, timeout=run.setting.timeout_s)
        run.surely_compacted = max(run.surely_compacted, revision)


async def _begin_history(run: Context) -> None:
    await run.root.put_many(dict.fromkeys(rights.foreign_keys(run), "foreign"))
    await run.root.put(rights.SECRET, "foreign", ttl="1d")
    listing = run.root.range()
    items = [item async for item in listing]
    run.history = History(listing.revision, items)
    run.acknowledged = listing.revision


async def _record(run: Context) -> None:
    async with run.root.watch(prefix="", revision=run.history.first + 1) as watch:
        async for batch in watch:
            run.history.add(batch)


async def _work(run: Context, disturb: Callable[[Context], Awaitable[None]]) -> None:
    features = [keys.writes, *(steps for name, steps in STEPS.items() if name in run.setting.features)]
    if "locks" in run.setting.features:
        features.append(read_write_locks.read_write_locks)
    if FALLBACKS in run.setting.features:
        features += [keys.late_follows, coordination.crowded_semaphore]
    if "jobs" in run.setting.features:
        features.append(reports.reports)
    async with AsyncExitStack() as clients, asyncio.TaskGroup() as group:
        for kv in run.clients:
            await clients.enter_async_context(kv)
        area = Area(run)
        await area.prepare(clients)
        steps = requests(area) + watches(area)
        steps += [step for feature in features for kv in run.clients for step in feature(run, kv)]
        tasks = [group.create_task(_repeat(run, step), name=step.__name__) for step in steps]
        await disturb(run)
        run.is_over.set()
        _, waiting = await asyncio.wait(tasks, timeout=PATIENCE_S)
        require(not waiting, "every step succeeds after the repair", sorted(task.get_name() for task in waiting))


async def _repeat(run: Context, step: Step) -> None:
    while True:
        await run.pause(STEP_PAUSE_S)
        try:
            with run.tolerating_faults():
                await step()
                if run.is_over.is_set():
                    return
        except RequestError as error:
            rule = "maintenance causes no error" if run.setting.is_calm else "faults cause only documented errors"
            raise Violation(rule, f"{step.__name__}: {error!r}") from error
        if asyncio.current_task().cancelling():  # The tolerated error of a cleanup has replaced the cancellation.
            raise asyncio.CancelledError
        await asyncio.sleep(POLL_INTERVAL_S)


async def _end_history(run: Context) -> None:
    """Wait until the history has every write, and compare the members with it."""
    history, endpoints = run.history, run.setting.endpoints
    last = (await run.root.put(run.home + "end", "")).revision
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            while history.revision < last:  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_S)
    require(history.revision >= last, WATCH_RULE, f"it has stopped at {history.revision} of {last}")
    hashes = set()
    for endpoint in endpoints:
        async with run.connect("root", endpoints=[endpoint], namespace=None, timeout=PATIENCE_S) as member:
            found = [item async for item in member.range(revision=last)]
            hashes.add((await member.hash_kv(last)).hash)
        wanted = history.range(b"", last)
        require(found == wanted, "every member has the history's keys", endpoint, set(found) ^ set(wanted))
    require(len(hashes) == 1, "members have equal hashes", hashes)
