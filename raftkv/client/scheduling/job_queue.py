"""Job queues: each job is done by one worker, and returns to the queue if the worker dies.

`job_store.py` has the layout of a queue, and defines a job's KEY and an *area* (one of the queue's prefixes). A `Taker`
takes jobs for one worker, and `delivered` creates the object that the program gets. `finished` runs a coroutine that
never suspends on the calling thread, and `settled` awaits a result only if it is awaitable (`threads/forwarding.py`).
"""

# ruff: noqa: A002 - the argument `id` has the name of the attribute `job.id`

from __future__ import annotations

import inspect
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from datetime import datetime
from itertools import chain, islice
from typing import Final

from raftkv.client import calls
from raftkv.client.bulk import CHUNK_BYTES, CHUNK_ROWS, Chunk, store_chunks
from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.coordination.leasing import checked_ttl
from raftkv.client.pages import Pages
from raftkv.client.scheduling.attempts import ATTEMPTS_MAX, DURATION_MAX_S, PAUSES_S, AttemptRules, seconds_of
from raftkv.client.scheduling.job_listing import JobInfo, JobReader, JobState
from raftkv.client.scheduling.job_store import JobStore, id_of, new_key, random_key, ranges_in
from raftkv.client.scheduling.job_waiting import JobEnd
from raftkv.client.scheduling.jobs import AsyncJob, J, Job, delivered, run_in_block
from raftkv.client.scheduling.running import check_function
from raftkv.client.scheduling.seen_jobs import Sighting
from raftkv.client.scheduling.taking import Taker
from raftkv.client.scheduling.worker import Worker
from raftkv.client.sending import Requester, SendingClient
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import blocking, finished, settled, with_docstring_of
from raftkv.client.transaction import TxnOperation
from raftkv.durations import Duration
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2

DEFAULT_RULES: Final = AttemptRules(ATTEMPTS_MAX, PAUSES_S, None)
DRAIN_WAIT_S: Final = 0.25
"""Time after which `drain` checks whether another worker has taken its job. It doubles, in case the store is slow."""


class Jobs:
    """The base class of job queues for threads and for asyncio."""

    def __init__(self, client: SendingClient, name: Key, ttl: Duration, rules: AttemptRules = DEFAULT_RULES) -> None:
        self._client = client
        self._store = JobStore(name)
        self._taker = Taker(client._sender, self._store, Worker(client._sender, rules, checked_ttl(ttl)))

    def adding(
        self, value: Value, *, id: str | None = None, delay: Duration | None = None, at: datetime | None = None
    ) -> TxnOperation:
        """Return an operation that adds a job as part of a transaction. The arguments are those of `put`."""
        due_ns = _due_ns(delay, at)
        request = self._store.add(new_key(id, due_ns), to_bytes(value, "value"), due_ns)
        op = request.success[0] if len(request.success) == 1 else rpc_pb2.RequestOp(request_txn=request)
        return TxnOperation(op, None, self._client._sender.engine_provider.namespace)

    def stop(self) -> None:
        """End every `for job in queue` over this object: at once if it waits, and otherwise after its current job.

        This method can be called on any thread, and in a signal handler. It does not affect `get`.
        """
        self._taker.stop()

    async def _drain(self, kind: type[J], function: Callable[[J], object]) -> int:
        """See `AsyncJobQueue.drain`."""
        check_function(function, name="function", takes="the job")
        run_count, wait_s = 0, DRAIN_WAIT_S
        returned: set[str] = set()
        self._taker.worker.claims_ahead = False
        try:
            while ready_count := await self._count_ready(returned):
                for _ in range(ready_count):
                    if (taken := await self._taker.take(wait_s)) is None:
                        wait_s = min(2 * wait_s, self._client._sender.timeout)
                        break
                    job = delivered(kind, self, taken)
                    if job.id in returned:
                        await settled(job.postpone(0))  # This moves it behind the jobs that have not run.
                        continue
                    run_count += 1
                    if not await run_in_block(job, function):
                        returned.add(job.id)
        finally:
            self._taker.worker.claims_ahead = True
        return run_count

    async def _count_ready(self, without: set[str]) -> int:
        """Count the waiting jobs and those that this worker has claimed in advance, without certain IDs."""
        reader, count = self._reader(None), len(self._taker.worker.ready)
        for area in reader.areas("waiting"):
            while (jobs := await reader.page(*area)) is not None:
                count += sum(job.state == "waiting" and job.id not in without for job in jobs)
        return count

    async def _read_page(self, reader: JobReader, area: bytes, pages: Pages) -> list[JobInfo]:
        """Read a page for the program. Unlike the pages that the queue reads for itself, `raftkv.otel` traces it."""
        return await reader.page(area, pages) or []

    async def _add(self, key: bytes, value: Value, due_ns: int, timeout: Duration | None) -> bool:
        """Add a job with this KEY, and return whether its ID was free."""
        sender, store, job_id = self._client._sender, self._store, id_of(key)
        if job_id == key and not due_ns:
            is_added, revision = True, (await sender.send(calls.put(store.jobs + key, value), timeout)).revision
        else:
            request = store.add(key, to_bytes(value, "value"), due_ns)
            is_added, revision = await _add(sender, store, request, sender.seconds(timeout))
        area = store.ids if job_id != key else store.delayed if due_ns else store.jobs
        # With this record, `wait` can tell a finished job from one that a restore has lost.
        sighting = Sighting(area + job_id, revision, sender.access.cluster.history.timeline)
        sender.seen_jobs.note(store.name, job_id.decode(), sighting)
        return is_added

    def _reader(self, timeout: Duration | None) -> JobReader:
        return JobReader(self._client._sender, self._store, self._client._sender.seconds(timeout))

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"<raftkv queue {self._store.label!r}>"


class AsyncJobQueue(Jobs, AsyncIterator[AsyncJob]):
    """A queue of jobs. Create it with `AsyncClient.queue`."""

    async def put(
        self,
        value: Value,
        *,
        id: str | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        timeout: Duration | None = None,
    ) -> str:
        """Add a job, and return its ID. When `put` returns, the job is on the disks of a quorum.

        Args:
            value: as for `AsyncClient.put`.
            id: an ID of your choice, of up to 200 bytes. While a job with this ID is waiting, delayed or running,
                nothing is added; `create` reports this.
            delay: seconds, a `timedelta` or a text such as "5m", before which the job does not begin.
            at: the same as a `datetime` with a time zone.
            timeout: seconds for this request. The job's run time is limited by `time_limit` of the worker's queue.
        """
        due_ns = _due_ns(delay, at)
        key = new_key(id, due_ns)
        await self._add(key, value, due_ns, timeout)
        return id_of(key).decode()

    async def put_many(
        self,
        values: Iterable[Value],
        *,
        delay: Duration | None = None,
        at: datetime | None = None,
        progress: Callable[[int], object] | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Add any number of jobs in order, and return their number. They are sent in transactions, as by
        `AsyncClient.put_many`, which describes `progress` and `timeout`. `delay` and `at` apply to all jobs.

        Raises:
            RequestError: some jobs were not added. The notes of the exception contain the number of added ones.
        """
        if isinstance(values, str | bytes | bytearray | Mapping):
            raise TypeError(f"values is a {type(values).__name__}; it must be an iterable of values, such as a list")
        parts = _chunks(self._store, values, _due_ns(delay, at))
        return await store_chunks(self._client._sender, parts, progress, None, timeout)

    async def create(
        self,
        value: Value,
        *,
        id: str,
        delay: Duration | None = None,
        at: datetime | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Like `put`, but return whether the job was added: False if one with this ID is waiting, delayed or running."""
        due_ns = _due_ns(delay, at)
        return await self._add(new_key(id, due_ns), value, due_ns, timeout)

    async def get(self, *, timeout: Duration | None = None) -> AsyncJob:
        """Wait for a job, and take it. While this process lives and renews its lease, no other worker can take the same
        job.

        Args:
            timeout: seconds; None: no limit; 0: take a job only if one is waiting.

        Raises:
            DeadlineExceeded: there was no job in time.
            Unserved: the time has ended during an outage, so jobs might be waiting. This is a `DeadlineExceeded`, too.
        """
        return delivered(AsyncJob, self, await self._taker.get(timeout))

    async def wait(self, job_id: str, *, timeout: Duration | None = None) -> None:
        """Wait until the job with an ID is no longer waiting, delayed or running. Any process can wait, at any time.

        A retry, a postponement and an outage do not end the wait. It also returns for a job that was deleted or never
        existed, so let the worker write a result with `job.done`: a read after `wait` sees it.

        Args:
            job_id: as returned by `put`.
            timeout: seconds; None: no limit; 0: only check.

        Raises:
            JobFailed: the job was given up.
            JobLost: the store was restored, and has no record of the job. Put it again only if its result is missing.
            DeadlineExceeded: the job has not ended in time. It stays in the queue.
            Unserved: the time has ended during an outage, so the job's state is unknown. Also a `DeadlineExceeded`.
        """
        await JobEnd(self._client._sender, self._store, job_id).wait(timeout)

    async def drain(self, function: Callable[[AsyncJob], object]) -> int:
        """Run the jobs that are ready, one after the other on the calling thread or task, and return their number. Use
        it to test a worker.

            queue.put("ann")
            assert await queue.drain(send_mail) == 1

        `function` gets each job within its `with` block. Jobs that it adds are run, too. Delayed jobs, those of other
        workers, and those that it has postponed or failed are left for a later call.

        Raises:
            Exception: the first one that `function` raises, also within a `with job:` of its own. The attempt has then
                failed, and the remaining jobs have not begun.
            LeaseLost: a job has exceeded the queue's time limit, or was lost.
        """
        return await self._drain(AsyncJob, function)

    async def count(self, *, timeout: Duration | None = None) -> int:
        """Return the number of jobs that are waiting, delayed or running."""
        return await self._reader(timeout).count()

    async def counts(self, *, timeout: Duration | None = None) -> dict[JobState, int]:
        """Return the number of jobs in each state: "waiting", "running", "delayed" and "failed"."""
        return await self._reader(timeout).counts()

    async def find(
        self, job_id: str, *, state: JobState | None = None, timeout: Duration | None = None
    ) -> JobInfo | None:
        """Return the job with an ID; None if it is finished, was deleted, never existed, or is not in the given `state`.
        If a new job has the ID of a failed one, only `state="failed"` returns the failed one.
        """
        found = await self._reader(timeout).find(job_id, state)
        return None if found is None else found[0]

    async def jobs(self, state: JobState | None = None, *, timeout: Duration | None = None) -> AsyncIterator[JobInfo]:
        """Iterate over the jobs in a state, or over all jobs. They are read in pages, each within `timeout` seconds, so
        a job that changes its state meanwhile might be missed or returned twice.
        """
        reader = self._reader(timeout)
        for area, pages in reader.areas(state):
            while not pages.is_done:
                for job in await self._read_page(reader, area, pages):
                    if state in (None, job.state):
                        yield job

    async def failed(self, *, timeout: Duration | None = None) -> dict[str, JobInfo]:
        """Return the jobs that were given up, by their IDs."""
        return {job.id: job async for job in self.jobs("failed", timeout=timeout)}

    async def retry(self, job_id: str, *, timeout: Duration | None = None) -> bool:
        """Return a failed job to the queue, with all its attempts. Returns False if no failed job has this ID, or if an
        unfinished job has it too.
        """
        return await retry_job(self._client._sender, self._store, job_id, self._client._sender.seconds(timeout))

    async def delete(self, job_id: str, *, state: JobState | None = None, timeout: Duration | None = None) -> bool:
        """Delete the job that `find` returns, and return False if there is none. If the job is running, its worker gets
        `job.lost`, and cannot finish it. With `state`, only a job in this state is deleted.
        """
        reader = self._reader(timeout)
        while (found := await reader.find(job_id, state)) is not None:
            job, notes = found
            if (await self._client._sender.send(calls.txn(self._store.delete(job, notes.due_ns)), timeout)).succeeded:
                return True
        return False

    async def __anext__(self) -> AsyncJob:
        if (taken := await self._taker.take(None, is_for_statement=True)) is None:
            raise StopAsyncIteration
        return delivered(AsyncJob, self, taken)


class JobQueue(Jobs, Iterator[Job]):
    """A queue of jobs. Create it with `Client.queue`."""

    put = blocking(AsyncJobQueue.put)
    put_many = blocking(AsyncJobQueue.put_many)
    create = blocking(AsyncJobQueue.create)
    wait = blocking(AsyncJobQueue.wait)
    count = blocking(AsyncJobQueue.count)
    counts = blocking(AsyncJobQueue.counts)
    find = blocking(AsyncJobQueue.find)
    retry = blocking(AsyncJobQueue.retry)
    delete = blocking(AsyncJobQueue.delete)

    @with_docstring_of(AsyncJobQueue.get)
    def get(self, *, timeout: Duration | None = None) -> Job:
        return delivered(Job, self, finished(self._taker.get(timeout)))

    @with_docstring_of(AsyncJobQueue.drain)
    def drain(self, function: Callable[[Job], object]) -> int:
        if inspect.iscoroutinefunction(function):
            raise ConfigError(f"{function!r} is asynchronous, and needs a client from raftkv.aio.connect")
        return finished(self._drain(Job, function))

    @with_docstring_of(AsyncJobQueue.jobs)
    def jobs(self, state: JobState | None = None, *, timeout: Duration | None = None) -> Iterator[JobInfo]:
        jobs = self._jobs(state, timeout)
        first = list(islice(jobs, 1))  # Like `Client.range`, begin to read at the call.
        return chain(first, jobs)

    def _jobs(self, state: JobState | None, timeout: Duration | None) -> Iterator[JobInfo]:
        reader = self._reader(timeout)
        for area, pages in reader.areas(state):
            while not pages.is_done:
                jobs = finished(self._read_page(reader, area, pages))
                yield from (job for job in jobs if state in (None, job.state))

    @with_docstring_of(AsyncJobQueue.failed)
    def failed(self, *, timeout: Duration | None = None) -> dict[str, JobInfo]:
        return {job.id: job for job in self.jobs("failed", timeout=timeout)}

    def __next__(self) -> Job:
        if (taken := finished(self._taker.take(None, is_for_statement=True))) is None:
            raise StopIteration
        return delivered(Job, self, taken)


async def retry_job(
    sender: Requester, store: JobStore, job_id: str, timeout: float | None, *, revision_max: int = 0
) -> bool:
    """See `AsyncJobQueue.retry`. With `revision_max`, a job that has failed after that revision stays."""
    found = await JobReader(sender, store, timeout).find(job_id, "failed")
    if found is None or 0 < revision_max < found[0].mod_revision:
        return False
    is_added, _ = await _add(sender, store, store.retry(*found), timeout)
    return is_added


async def _add(
    sender: Requester, store: JobStore, request: rpc_pb2.TxnRequest, timeout: float | None
) -> tuple[bool, int]:
    """Send a request of `JobStore.add` or `JobStore.retry`. Returns whether it has added the job, and a revision at which
    this job or the other one with its ID was unfinished.
    """
    done = await sender.send(calls.txn(request), timeout)
    for index in (item for found in ranges_in(done) for item in found.items):
        done = await sender.send(calls.txn(store.despite_leftover(request, index)), timeout)
        if not done.succeeded:
            return False, index.create_revision
    return done.succeeded, done.revision


def taker_like(queue: object, client: SendingClient) -> Taker:
    """Return a new worker with the settings of a queue, or raise ConfigError unless that is a queue of `client`."""
    if not isinstance(queue, Jobs):
        raise ConfigError(f"queues() takes the results of queue(), one argument for each, not {queue!r}")
    if queue._client._sender is not client._sender:
        raise ConfigError(f"{queue!r} belongs to another client; create all queues with this one")
    return Taker(client._sender, queue._store, queue._taker.worker.another())


def _chunks(store: JobStore, values: Iterable[Value], due_ns: int) -> Iterator[Chunk]:
    """Split new jobs into transactions. The times in their KEYs increase, so that they are distinct and in order."""
    request, keys, size, at_ns = rpc_pb2.TxnRequest(), set[bytes](), 0, 0
    for value in values:
        data, at_ns = to_bytes(value, "value"), max(at_ns + 1, due_ns or time.time_ns())
        key = random_key(at_ns)
        puts = store.add(key, data, due_ns).success
        job_bytes = sum(put.ByteSize() for put in puts)
        if keys and (len(request.success) + len(puts) > CHUNK_ROWS or size + job_bytes > CHUNK_BYTES):
            yield Chunk(frozenset(keys), request)
            request, keys, size = rpc_pb2.TxnRequest(), set(), 0
        request.success.extend(puts)
        keys.add(key)
        size += job_bytes
    if keys:
        yield Chunk(frozenset(keys), request)


def _due_ns(delay: Duration | None, at: datetime | None) -> int:
    """Return the time before which a new job must not begin, in nanoseconds since 1970; 0 if it can begin now."""
    if at is None:
        seconds = 0 if delay is None else seconds_of("delay", delay)
        return time.time_ns() + int(seconds * 1e9) if seconds else 0
    if delay is not None:
        raise ConfigError("a job has either a delay or a time (at), not both")
    if not isinstance(at, datetime) or at.utcoffset() is None or at.timestamp() > time.time() + DURATION_MAX_S:
        raise ConfigError(f"at is {at!r}; it must be a datetime with a time zone, within the next 100 years")
    return round(at.timestamp() * 1e6) * 1000 if at.timestamp() > time.time() else 0
