"""Deletes or retries all jobs in a state, for `raftkv queue`. One transaction changes several of the listed jobs.

`raftkv.client.scheduling.job_store` defines a job's `Notes` (its history of attempts), and the *areas*: the key
prefixes of a queue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from raftkv.client import Client, JobInfo, calls
from raftkv.client.bulk import CHUNK_BYTES, CHUNK_ROWS, CHUNKS_IN_FLIGHT
from raftkv.client.scheduling.job_listing import JobReader, JobState
from raftkv.client.scheduling.job_store import JobStore, Notes
from raftkv.client.sending import Sent
from raftkv.client.threads.forwarding import finished
from raftkv.client.values import TxnResult
from raftkv.errors import REQUEST_TOO_LARGE, TOO_MANY_OPERATIONS, RequestError
from raftkv.pb.rpc_pb2 import TxnRequest


@dataclass(slots=True)
class _Part:
    """A transaction that changes all of some jobs, or none if one of them has changed since it was listed."""

    ids: list[str] = field(default_factory=list)
    request: TxnRequest = field(default_factory=TxnRequest)
    compared: set[bytes] = field(default_factory=set)
    size: int = 0

    def has_room_for(self, change: TxnRequest) -> bool:
        """Two failed jobs can compete for one ID. A transaction can put its key only once."""
        return (
            len(self.request.success) + len(change.success) <= CHUNK_ROWS
            and self.size + change.ByteSize() <= CHUNK_BYTES
            and self.compared.isdisjoint(one.key for one in change.compare)
        )

    def add(self, job_id: str, change: TxnRequest) -> None:
        self.ids.append(job_id)
        self.request.MergeFrom(change)
        self.compared.update(one.key for one in change.compare)
        self.size += change.ByteSize()


def delete_all(kv: Client, name: str, state: JobState) -> Iterator[tuple[list[str], bool]]:
    """Yield the IDs of each transaction, and whether it has changed these jobs."""
    store = JobStore(name)
    return _send(kv, _parts(kv, store, state, lambda job, notes: store.delete(job, notes.due_ns)))


def retry_all(kv: Client, name: str) -> Iterator[tuple[list[str], bool]]:
    """Like `delete_all`."""
    store = JobStore(name)
    return _send(kv, _parts(kv, store, "failed", store.retry))


def _send(kv: Client, parts: Iterator[_Part]) -> Iterator[tuple[list[str], bool]]:
    async def have_succeeded(window: list[_Part]) -> list[bool]:
        sent = [kv._sender.begin(calls.txn(part.request), kv._sender.timeout) for part in window]
        return [await _has_succeeded(result) for result in sent]

    while window := list(islice(parts, CHUNKS_IN_FLIGHT)):
        yield from zip((part.ids for part in window), finished(have_succeeded(window)), strict=True)


async def _has_succeeded(result: Sent[TxnResult]) -> bool:
    """A server with lower limits than the default ones still accepts the jobs one by one."""
    try:
        return (await result).succeeded
    except RequestError as error:
        if error.message.startswith((TOO_MANY_OPERATIONS, REQUEST_TOO_LARGE)):
            return False
        raise


def _parts(
    kv: Client, store: JobStore, state: JobState, change_of: Callable[[JobInfo, Notes], TxnRequest]
) -> Iterator[_Part]:
    part = _Part()
    for job, notes in _listed(JobReader(kv._sender, store, None), state):
        change = change_of(job, notes)
        if part.ids and not part.has_room_for(change):
            yield part
            part = _Part()
        part.add(job.id, change)
    if part.ids:
        yield part


def _listed(reader: JobReader, state: JobState) -> Iterator[tuple[JobInfo, Notes]]:
    """Leave out the jobs that come after the first page was read. Otherwise, a busy producer could keep this going."""
    revision = 0
    for area, pages in reader.areas(state):
        while (found := finished(reader.page_with_notes(area, pages))) is not None:
            revision = revision or pages.revision
            yield from ((job, notes) for job, notes in found if job.state == state and job.create_revision <= revision)
