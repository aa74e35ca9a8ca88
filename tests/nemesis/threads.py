"""Locks, jobs and a schedule on the blocking client, whose threads the simulator cannot run."""

from __future__ import annotations

import threading
from collections import Counter
from contextlib import suppress

import raftkv
from tests.application.context import PATIENCE_S, Context
from tests.application.coordination import CALM_RULE, FENCE_RULE
from tests.application.history import require

PAUSE_S = 0.3


def work_in_thread(run: Context, is_over: threading.Event) -> None:
    """Repeat all steps with a client of this thread's own, until the disturbance is over."""
    setting = run.setting
    options = {"namespace": run.home + "blocking/", "timeout": setting.timeout_s, **setting.credentials("shop")}
    run.checks.append(lambda: _check(run))
    with raftkv.connect(setting.endpoints, **options) as kv:
        while not is_over.is_set():
            for step in (_lock, _lead, _work, _schedule):
                with run.tolerating_faults():
                    step(run, kv)
                is_over.wait(PAUSE_S)


def _write_fenced(run: Context, kv: raftkv.Client, name: str, holder) -> None:
    done = kv.txn().when(holder.fence).then(kv.op.put(f"tokens/{name}", holder.fencing_token)).commit()
    require(done.succeeded or not run.setting.is_calm, CALM_RULE, name)


def _lock(run: Context, kv: raftkv.Client) -> None:
    ttl = run.setting.ttl_s
    for _ in range(12):  # After some calls, a thread gets a direct connection.
        with kv.lock("lock", ttl=ttl, timeout=PATIENCE_S) as lock:
            _write_fenced(run, kv, "lock", lock)
    with kv.lease(ttl) as lease, kv.lock("lock", lease=lease, timeout=PATIENCE_S) as lock:
        _write_fenced(run, kv, "lock", lock)
    with kv.semaphore("slot", 1, ttl=ttl, timeout=PATIENCE_S) as slot:
        _write_fenced(run, kv, "slot", slot)


def _lead(run: Context, kv: raftkv.Client) -> None:
    ttl = run.setting.ttl_s
    with kv.leading("primary", ttl=ttl, timeout=PATIENCE_S) as term, kv.register("address", "here", ttl=ttl):
        term.proclaim("ready")
        _write_fenced(run, kv, "primary", term)


def _work(run: Context, kv: raftkv.Client) -> None:
    queue = kv.queue("mail", ttl=run.setting.ttl_s)
    queue.put_many([run.unique() for _ in range(4)])
    with suppress(raftkv.DeadlineExceeded), queue.get(timeout=1.0) as first:
        first.postpone(0.1)
    queue.drain(lambda job: job.done(kv.op.put("once", job.text), timeout=PATIENCE_S))


def _schedule(run: Context, kv: raftkv.Client) -> None:
    has_run = threading.Event()

    def report(period) -> None:
        period.done(kv.op.put("once", f"blocking {period.id}"))
        has_run.set()

    with kv.every(1, report, name="report", ttl=run.setting.ttl_s, time_limit=PATIENCE_S):
        require(has_run.wait(PATIENCE_S), "a schedule runs", "not on the blocking client")


def _check(run: Context) -> None:
    for name in ("lock", "slot", "primary"):
        tokens = [event.json() for event in run.history.events(run.stored(f"blocking/tokens/{name}"))]
        require(tokens == sorted(set(tokens)), FENCE_RULE, name, tokens)
    counts = Counter(event.value for event in run.history.events(run.stored("blocking/once")))
    require(set(counts.values()) <= {1}, "a job or period is finished once", counts.most_common(3))
