"""Takes jobs from one queue, on the thread or task of the program. The `Dispatcher` does the rest on the event loop.

`claims.py` defines the `Claim` of a job, and the `LivenessToken`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from raftkv.client.coordination.leasing import checked_wait, not_in_time
from raftkv.client.scheduling.claims import Claim, LivenessToken
from raftkv.client.scheduling.dispatcher import Dispatcher, WaitMode
from raftkv.client.scheduling.job_listing import JobReader
from raftkv.client.scheduling.job_store import JobStore
from raftkv.client.scheduling.worker import Worker
from raftkv.client.sending import Sender
from raftkv.durations import Duration
from raftkv.errors import TOO_MANY_REQUESTS, DeadlineExceeded, Outcome, ResourceExhausted, Unserved

FINAL_READ_S: Final = 1.0
"""Time limit of the read that follows a wait without a result. Only its response shows that there is no outage."""


class Taken(NamedTuple):
    """A job that has begun, on its way to the program."""

    taker: Taker
    claim: Claim
    liveness_token: LivenessToken


class JobSource:
    """One queue or several, from which a worker takes jobs."""

    def __init__(self, sender: Sender, names: str) -> None:
        self._sender = sender
        self.names = names

    async def get(self, timeout: Duration | None) -> Taken:
        """See `AsyncJobQueue.get`."""
        wait_s = checked_wait(timeout)
        taken = None if wait_s == 0 else await self.take(wait_s)
        taken = taken or await self.take_if_ready(final_read_s(self._sender, wait_s))
        if taken is None:
            raise not_in_time(f"no job in {self.names}", timeout)
        return taken

    async def take(self, timeout: float | None, *, is_for_statement: bool = False) -> Taken | None:
        """Wait for a job. Returns None after the timeout or, for a loop, after `stop`."""
        raise NotImplementedError

    async def take_if_ready(self, limit_s: float) -> Taken | None:
        """Like `take`, but wait only for the store, and not for a job that this client may not begin yet."""
        raise NotImplementedError


class Taker(JobSource):
    """Takes the jobs of one queue for one worker."""

    def __init__(self, sender: Sender, store: JobStore, worker: Worker) -> None:
        super().__init__(sender, repr(store.label))
        self.store = store
        self.worker = worker
        self.dispatcher: Dispatcher | None = None

    def stop(self) -> None:
        self.worker.is_stopped = True
        if self.dispatcher is not None:
            self.dispatcher.wake_stopped()

    async def take(
        self, timeout: float | None, *, is_for_statement: bool = False, wait_mode: WaitMode = WaitMode.FULL
    ) -> Taken | None:
        worker = self.worker
        if is_for_statement and worker.is_stopped:
            return None
        liveness_token = LivenessToken()
        try:
            claim = worker.begin_next(liveness_token) or await self._sender.run(
                lambda _: self.on_loop().take(
                    worker, liveness_token, timeout, is_for_statement=is_for_statement, wait_mode=wait_mode
                ),
                timeout,
            )
        except BaseException as error:
            liveness_token.has_call_failed = True
            await self.await_claims_if_interrupted(error)
            raise
        return None if claim is None else Taken(self, claim, liveness_token)

    async def take_if_ready(self, limit_s: float) -> Taken | None:
        end = time.monotonic() + limit_s
        with reading_of(self.store):
            if not self.worker.ready and not await JobReader(self._sender, self.store, limit_s).has_waiting():
                return None
        taken = await self.take(max(0.0, end - time.monotonic()), wait_mode=WaitMode.NONE)
        if taken is None and time.monotonic() >= end:
            raise Unserved(f"no server has handed out a job of {self.names} in time", outcome=Outcome.NOT_APPLIED)
        return taken

    async def await_claims_if_interrupted(self, error: BaseException) -> None:
        """If a call was interrupted, wait briefly for the claims that are in flight for it."""
        if self.dispatcher is not None and isinstance(error, asyncio.CancelledError | KeyboardInterrupt | SystemExit):
            await self.dispatcher.settle(self._sender)

    def on_loop(self) -> Dispatcher:
        """Return the client's dispatcher for this queue. Call this method on the client's event loop."""
        sender, name = self._sender, self.store.name
        # A forked child finds none of its parent's dispatchers.
        self.dispatcher = sender.dispatchers.get(name) or sender.dispatchers.setdefault(
            name, Dispatcher(sender, self.store)
        )
        return self.dispatcher


def final_read_s(sender: Sender, wait_s: float | None) -> float:
    """Return the time limit of the read that follows a wait. Without a wait, it is that of any other call."""
    return sender.timeout if wait_s == 0 else min(sender.timeout, FINAL_READ_S)


@contextmanager
def reading_of(store: JobStore) -> Iterator[None]:
    """Raise `Unserved` if a read times out or finds the node busy. The program can tell this from an empty queue."""
    try:
        yield
    except (DeadlineExceeded, ResourceExhausted) as error:
        if isinstance(error, ResourceExhausted) and not error.message.startswith(TOO_MANY_REQUESTS):
            raise
        kind = type(error) if isinstance(error, Unserved) else Unserved
        raise kind(f"cannot read {store.label!r}: {error.message}", outcome=Outcome.NOT_APPLIED) from None
