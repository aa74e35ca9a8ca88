"""The lease of a queue object, and the rules by which it takes jobs, however they are chosen.

A worker that finishes short jobs also claims its next jobs in advance. If such a job does not begin within `HOLD_S`, it
is returned without using up an attempt. If the process dies, it does use up one, so only first attempts are claimed in
advance, and only if two more are allowed. Before it begins, a read confirms that it was not deleted, unless the store
has shown this within `TRUST_S`.

After an outage has ended their own leases, workers wait three seconds before they take over a job, so that its worker
can record it as done.

`claims.py` defines claims, bids and the `LivenessToken`, and `job_store.py` a job's notes. *Ahead* means in advance.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import weakref
from bisect import bisect_left
from collections import deque
from dataclasses import replace
from typing import Final

from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.scheduling.attempts import REPORT_S, AttemptRules, retried_while_busy
from raftkv.client.scheduling.claims import Bid, Claim, LivenessToken
from raftkv.client.scheduling.job_store import Notes, StoredJob
from raftkv.client.scheduling.leading import this_process
from raftkv.client.sending import Sender, mark_error_retrieved
from raftkv.system.shield import shielded

AHEAD_MAX: Final = 32
"""Maximum number of jobs that a worker claims in advance."""
AHEAD_S: Final = 1.0
"""A worker claims as many jobs in advance as it has finished within this time."""
AHEAD_WORK_S: Final = 0.01
"""If the end of a job also claims the next one, further jobs are claimed for this much work. More would disturb the
order, and save little.
"""
AHEAD_WORK_WITH_WRITES_S: Final = 0.2
HOLD_S: Final = 2.0
TRUST_S: Final = 0.01
"""Time for which a claim is trusted without a read. Very short jobs therefore share one read, or need none."""
ALONE_ATTEMPTS: Final = 2
"""After its worker has died, a job makes this many last attempts alone, because it might kill its process."""
TICK_S: Final = 0.1
"""Interval at which claims are checked."""


class Worker:
    """The lease and the claims of one queue object. Its jobs return to the queue if it is garbage-collected."""

    def __init__(self, sender: Sender, rules: AttemptRules, ttl: int) -> None:
        self.rules = rules
        self.ready: deque[Claim] = deque()
        """Claims whose jobs have not begun. Any thread can take one."""
        self.finished_at: deque[float] = deque(maxlen=AHEAD_MAX)
        self.is_stopped = False
        self.claims_ahead = True
        """False in `drain`, which must leave no job behind when it raises, and for all but the first of several queues."""
        self._repeats_from = 0.0
        """Time before which this worker takes no job that has lost its worker; see `REPORT_S`."""
        self._has_had_lease = False
        self._ordered_ahead_max = 0
        self._sender = sender
        self._ttl = ttl
        self._granting: asyncio.Future[LeaseKeeper] | None = None

    def another(self) -> Worker:
        """Return a worker with the same settings, and a lease of its own."""
        return Worker(self._sender, self.rules, self._ttl)

    def begin_next(self, liveness_token: LivenessToken, *, has_waited: bool = False) -> Claim | None:
        """Begin a job that is already claimed, unless there is none, or it must be confirmed first. A call that
        `has_waited` gets claims as they arrive. Thread-safe.
        """
        with contextlib.suppress(IndexError):
            while True:
                if (claim := self.ready.popleft()).is_over:
                    claim.is_ended = True
                elif not has_waited and time.monotonic() > claim.confirmed_at + TRUST_S:
                    self.ready.appendleft(claim)
                    break
                elif claim.begin(liveness_token):
                    return claim
        return None

    def note_work(self, work_s: float, *, has_writes: bool) -> None:
        """Record the duration of a job that is about to be finished."""
        budget_s = AHEAD_WORK_WITH_WRITES_S if has_writes else AHEAD_WORK_S
        self._ordered_ahead_max = int(budget_s / max(work_s, budget_s / AHEAD_MAX))

    def ordered_ahead(self) -> int:
        """Like `wanted_ahead`, for a store that hands out jobs (`job_orders.py`)."""
        return min(self._ordered_ahead_max, self.wanted_ahead())

    def is_looping(self) -> bool:
        """Whether the end of a job should claim the next one. This must not depend on the rate of jobs, or a store that
        becomes slow would get twice the requests.
        """
        if not self._may_claim_ahead() or len(self.finished_at) < 2:
            return False
        return self.finished_at[-1] > time.monotonic() - AHEAD_S

    def wanted_ahead(self) -> int:
        """Return the number of jobs to claim in advance."""
        if not self._may_claim_ahead():
            return 0
        times = tuple(self.finished_at)
        return max(0, len(times) - bisect_left(times, time.monotonic() - AHEAD_S) - 1)

    def _may_claim_ahead(self) -> bool:
        return not self.is_stopped and self.claims_ahead and self.rules.attempts > ALONE_ATTEMPTS

    def awaits_report(self, job: StoredJob, outage_ended_at: float) -> bool:
        """Return whether not to take a job yet, because its worker might still record it as done."""
        return job.notes.has_died and time.monotonic() < max(self._repeats_from, outage_ended_at + REPORT_S)

    def valid_lease(self) -> LeaseKeeper | None:
        lease = self._granted()
        return None if lease is None or lease.validity.is_over else lease

    async def renew_lease(self) -> None:
        """Request a new lease."""
        engine_provider, ttl, timeout, worker = (
            self._sender.engine_provider,
            self._ttl,
            self._sender.timeout,
            weakref.ref(self),
        )

        def new_lease() -> LeaseKeeper:
            lease = LeaseKeeper(engine_provider, ttl, timeout=timeout, revoke_on_close=True)
            lease.only_user = worker
            return lease

        if self._granting is None or self._granting.done() or self._granting.get_loop().is_closed():
            self._granting = asyncio.ensure_future(retried_while_busy(new_lease))
            self._granting.add_done_callback(mark_error_retrieved)
        await shielded(self._granting)
        if self._has_had_lease:
            self._repeats_from = time.monotonic() + REPORT_S
        self._has_had_lease = True

    def _granted(self) -> LeaseKeeper | None:
        granting = self._granting
        if granting is None or not granting.done() or granting.cancelled() or granting.exception() is not None:
            return None
        return granting.result()


def signed(notes: Notes, attempts_used: int, rules: AttemptRules) -> Notes:
    """Return the notes with which the next attempt of a job begins. Those of the last one name its worker."""
    return replace(notes, begun_by=this_process()) if attempts_used + 1 == rules.attempts else notes


def bid_for(
    job: StoredJob, token: bytes, lease: LeaseKeeper, rules: AttemptRules, ready: deque[Claim], *, is_ahead: bool
) -> Bid:
    is_alone = runs_alone(job, rules)
    if (notes := signed(job.notes, job.attempts_used, rules)) is not job.notes:
        job = StoredJob(job.key, job.item, notes)
    return Bid(job, token, lease, rules, ready, HOLD_S if is_ahead else TICK_S, is_alone)


def runs_alone(job: StoredJob, rules: AttemptRules) -> bool:
    """Return whether the client must run no other job beside this one; see `ALONE_ATTEMPTS`."""
    return job.notes.has_died and rules.is_used_up(job.attempts_used + ALONE_ATTEMPTS)
