"""The keys of a job queue, and the transactions that change them. Pure.

    `NAME/jobs/18a3…`     contains a job. The version of this key is the number of attempts plus one.
    `NAME/taken/18a3…`    exists while a worker has the job. If the worker dies, this key is deleted.
    `NAME/failed/18a3…`   contains a job that has failed too often.

The IDs of jobs begin with the time, so workers take jobs in about the order in which they were added. After a failed
attempt, there is a pause before the next attempt. For this pause, the worker attaches the key `NAME/taken/18a3…` to a
lease that is not renewed. When the lease expires, the key is deleted, and any worker can take the job.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.client import calls
from raftkv.client.calls import Key, Value, to_bytes
from raftkv.client.coordination.key_queue import QueueEntry
from raftkv.client.transaction import OPERATIONS, TxnBuilder, TxnOperation
from raftkv.client.values import KeyValue, RangeResult, TxnResult
from raftkv.client.watches.watch_cursor import WatchEvent
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2

PAGE: Final = 100
"""Number of jobs that are read at once to find a job that no worker has taken."""


@dataclass(frozen=True, slots=True)
class Claimed:
    """A job, and the key that shows which worker has taken it."""

    item: KeyValue
    claim: QueueEntry


class JobStore:
    """Creates the requests for one job queue."""

    def __init__(self, name: Key) -> None:
        self.name = to_bytes(name, "name")
        self.prefix = self.name + b"/"
        self.jobs = self.prefix + b"jobs/"
        self.taken = self.prefix + b"taken/"
        self.failed = self.prefix + b"failed/"

    def id_of(self, job: KeyValue) -> str:
        return job.key[len(self.jobs) :].decode()

    def add(self, job_id: str, value: Value) -> rpc_pb2.PutRequest:
        """Add a job."""
        return calls.put_request(self.jobs + job_id.encode(), value)

    def page(self, after: bytes, last: bytes | None) -> rpc_pb2.TxnRequest:
        """Create a transaction that reads a page of jobs and their claims, without values.

        The page begins after the key `after`, and ends at `last` (None: no end). The claims are read from the same
        position, because earlier claims would use up the limit.
        """
        claims = self.taken + after[len(self.jobs) :] + b"\0"
        end = requests.end_of(self.jobs) if last is None else last + b"\0"
        jobs = rpc_pb2.RangeRequest(key=after + b"\0", range_end=end, limit=PAGE, keys_only=True)
        taken = rpc_pb2.RangeRequest(key=claims, range_end=requests.end_of(self.taken), limit=PAGE, keys_only=True)
        return rpc_pb2.TxnRequest(success=[_range(jobs), _range(taken)])

    def free(self, jobs: Sequence[KeyValue], taken: Iterable[KeyValue]) -> list[KeyValue]:
        """Return the jobs that no worker has claimed."""
        claimed = {claim.key[len(self.taken) :] for claim in taken}
        return [job for job in jobs if job.key[len(self.jobs) :] not in claimed]

    def frees_job(self, events: Iterable[WatchEvent]) -> bool:
        """Return whether some changes have added a job, or have returned an unfinished job to the queue."""
        released, finished = set(), set()
        for event in events:
            if event.key.startswith(self.taken) and event.kind == "delete":
                released.add(event.key[len(self.taken) :])
            elif event.key.startswith(self.jobs) and event.kind == "delete":
                finished.add(event.key[len(self.jobs) :])
            elif event.key.startswith(self.jobs) and event.item.version == 1:
                return True
        return bool(released - finished)

    def claim(self, job: KeyValue, lease: int, worker: bytes) -> rpc_pb2.TxnRequest:
        """Create a transaction that takes a free job. It is safe to repeat, because `claimed` recognizes a claim that
        an earlier copy has created.
        """
        claim = self.taken + job.key[len(self.jobs) :]
        count = rpc_pb2.PutRequest(key=job.key, ignore_value=True)
        take = rpc_pb2.PutRequest(key=claim, value=worker, lease=lease)
        read = [_range(rpc_pb2.RangeRequest(key=key)) for key in (job.key, claim)]
        return rpc_pb2.TxnRequest(
            compare=[_unchanged(job), requests.created_at(claim, 0)],
            success=[rpc_pb2.RequestOp(request_put=put) for put in (count, take)] + read,
            failure=read,
        )

    def claimed(self, done: TxnResult, lease: int, worker: bytes) -> Claimed | None:
        """Return the job that a transaction of `claim` has taken; None if another worker has taken the job."""
        job, claim = (found.first for found in done.responses[-2:] if isinstance(found, RangeResult))
        if job is None or claim is None or (claim.lease, claim.value) != (lease, worker):
            return None
        return Claimed(job, QueueEntry(claim.key, claim.create_revision, lease, done.revision))

    def finish(self, job: Claimed) -> TxnBuilder:
        """Create a transaction that deletes a job if this worker still has it, and otherwise reads the claim."""
        deletes = (TxnOperation(_delete(key)) for key in (job.item.key, job.claim.key))
        return TxnBuilder().when(job.claim.is_held).then(*deletes).otherwise(OPERATIONS.get(job.claim.key))

    def set_aside(self, job: KeyValue) -> rpc_pb2.TxnRequest:
        """Create a transaction that moves a job to the failed jobs, and deletes its claim. Both branches end by reading
        the failed job, so a repeated transaction returns the same result.
        """
        job_id = job.key[len(self.jobs) :]
        put = rpc_pb2.PutRequest(key=self.failed + job_id, value=job.value)
        read = _range(rpc_pb2.RangeRequest(key=put.key))
        return rpc_pb2.TxnRequest(
            compare=[_unchanged(job)],
            success=[_delete(job.key), _delete(self.taken + job_id), rpc_pb2.RequestOp(request_put=put), read],
            failure=[read],
        )

    def retry(self, job_id: str, failed: KeyValue) -> rpc_pb2.TxnRequest:
        """Create a transaction that moves a failed job back to the jobs that wait for a worker."""
        put = rpc_pb2.RequestOp(request_put=self.add(job_id, failed.value))
        return rpc_pb2.TxnRequest(compare=[_unchanged(failed)], success=[_delete(failed.key), put])

    def postpone(self, job: Claimed, lease: int) -> rpc_pb2.TxnRequest:
        """Create a transaction that returns a job to the queue when `lease` expires."""
        held = job.claim.is_held
        put = rpc_pb2.PutRequest(key=job.claim.key, lease=lease)
        return rpc_pb2.TxnRequest(compare=[held.compare, *held.others], success=[rpc_pb2.RequestOp(request_put=put)])


def new_job_id() -> str:
    """Return an ID for a new job. IDs begin with the time at which they were created, so later IDs are greater."""
    return f"{time.time_ns():016x}-{secrets.token_hex(4)}"


def _unchanged(job: KeyValue) -> rpc_pb2.Compare:
    return rpc_pb2.Compare(key=job.key, target=rpc_pb2.Compare.MOD, mod_revision=job.mod_revision)


def _range(request: rpc_pb2.RangeRequest) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_range=request)


def _delete(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
