"""Several job queues that one worker serves in order, for threads and for asyncio.

A `Taker` takes the jobs of one queue, `Taken` is a job that has begun (`taking.py`), and `delivered` creates the object
that the program gets. `finished` runs a coroutine that never suspends on the calling thread (`threads/forwarding.py`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Generic, TypeVar

from raftkv.client.scheduling.job_queue import AsyncJobQueue, JobQueue, taker_like
from raftkv.client.scheduling.jobs import AsyncJob, Job, delivered
from raftkv.client.scheduling.queue_order import QueueOrder
from raftkv.client.scheduling.taking import Taken
from raftkv.client.sending import SendingClient
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import finished, with_docstring_of
from raftkv.durations import Duration
from raftkv.errors import ConfigError

Q = TypeVar("Q", AsyncJobQueue, JobQueue)


class OrderedQueues(Generic[Q]):
    """The base class of several queues for threads and for asyncio."""

    def __init__(self, client: SendingClient, queues: Sequence[Q]) -> None:
        if not queues:
            raise ConfigError("queues() needs at least one queue")
        takers = [taker_like(queue, client) for queue in queues]
        self._order = QueueOrder(takers)
        if len({taker.store.name for taker in takers}) < len(takers):
            raise ConfigError(f"queues() got {self._order.names}; each queue may appear only once")
        self._queues: dict[object, Q] = dict(zip(takers, queues, strict=True))

    def stop(self) -> None:
        """End every `for job in queues` over this object: at once if it waits, and otherwise after its current job.

        This method can be called on any thread, and in a signal handler. It affects neither `get` nor the single queues.
        """
        self._order.stop()

    def _queue_of(self, taken: Taken) -> Q:
        return self._queues[taken.taker]

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"<raftkv queues {self._order.names}>"


class AsyncJobQueues(OrderedQueues[AsyncJobQueue], AsyncIterator[AsyncJob]):
    """Several queues, which are served in order. Create it with `AsyncClient.queues`."""

    async def get(self, *, timeout: Duration | None = None) -> AsyncJob:
        """Take a job from the first queue that has a waiting one, or wait for a job in any of them. `timeout` and the
        errors are those of a single queue's `get`.
        """
        taken = await self._order.get(timeout)
        return delivered(AsyncJob, self._queue_of(taken), taken)

    async def __anext__(self) -> AsyncJob:
        if (taken := await self._order.take(None, is_for_statement=True)) is None:
            raise StopAsyncIteration
        return delivered(AsyncJob, self._queue_of(taken), taken)


class JobQueues(OrderedQueues[JobQueue], Iterator[Job]):
    """Several queues, which are served in order. Create it with `Client.queues`."""

    @with_docstring_of(AsyncJobQueues.get)
    def get(self, *, timeout: Duration | None = None) -> Job:
        taken = finished(self._order.get(timeout))
        return delivered(Job, self._queue_of(taken), taken)

    def __next__(self) -> Job:
        if (taken := finished(self._order.take(None, is_for_statement=True))) is None:
            raise StopIteration
        return delivered(Job, self._queue_of(taken), taken)
