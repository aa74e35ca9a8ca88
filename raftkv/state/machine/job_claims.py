"""Hands out the oldest unclaimed (*free*) jobs of a job queue, with the same writes as a worker's own transaction.

A worker *claims* the job `NAME/jobs/KEY` by creating `NAME/taken/KEY` on its lease. The *notes* of a job record its
earlier attempts (`raftkv.client.scheduling.job_store`). `ClaimRequest` in store.proto describes the fields, such as
`ahead`. The store does not interpret attempts, pauses or IDs. It stops at a job whose last attempt was not ended by its
worker, because only a client can decide whether and when such a job may begin again.
"""

from __future__ import annotations

from raftkv.errors import LEASE_NOT_FOUND, NotFound
from raftkv.pb import mvcc_pb2, store_pb2
from raftkv.pb.job_keys import DUE, JOBS, NOTES, TAKEN, due_ns_of
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.store import Put, Store
from raftkv.state.replicated_limits import AHEAD_SHARE, CLAIMED_BYTES, COUNTED_MAX


def claim(store: Store, request: store_pb2.ClaimRequest) -> store_pb2.ClaimResponse:
    """Finish a job if the request names one, and claim the next ones, in one revision.

    Raises:
        NotFound: the lease does not exist.
    """
    prefix, count, response = request.prefix, request.count, store_pb2.ClaimResponse()
    if request.finishes and not _is_held(store, request):
        return response
    if not store.leases.exists(request.lease):
        raise NotFound(LEASE_NOT_FOUND)
    counted = min(COUNTED_MAX, count + AHEAD_SHARE * (request.ahead + 1))
    free, response.due_ns = first_jobs(store, prefix, counted)
    for name in request.finishes:
        if (packed := store.latest(prefix + name)) is not None:
            store.delete(prefix + name, VERSION.unpack(packed)[4])
    ahead = min(request.ahead, len(free) // AHEAD_SHARE)
    if puts := _choose(store, request, free[: count + ahead], response):
        store.put_all(puts)
    response.revision, response.free_count = store.end_write(), len(free) - len(response.jobs)
    return response


def first_jobs(store: Store, prefix: bytes, count: int) -> tuple[list[bytes], int]:
    """Return the KEYs of up to `count` free jobs, oldest first, and the time at which the next delayed job is due, or 0.
    Call it only between two writes.
    """
    store.begin()
    due = store.derived.free_jobs.first(prefix + DUE, 1)
    return store.derived.free_jobs.first(prefix + JOBS, count), due_ns_of(due[0]) if due else 0


def _is_held(store: Store, request: store_pb2.ClaimRequest) -> bool:
    packed = store.latest(request.prefix + request.finishes[0])
    return packed is not None and VERSION.unpack(packed)[0] == request.finishes_revision


def _choose(
    store: Store, request: store_pb2.ClaimRequest, free: list[bytes], response: store_pb2.ClaimResponse
) -> list[Put]:
    """Add the jobs to the response, up to the first one that cannot be claimed. Returns the puts that claim them."""
    prefix, size = request.prefix, 0
    puts: list[Put] = []
    for position, key in enumerate(free):
        if (job := _read(store, prefix + JOBS + key)) is None:
            break  # The request itself has deleted it.
        notes, is_ahead = _read(store, prefix + NOTES + key), position >= request.count
        if _is_left_to_client(job, notes, request):
            response.is_held_up = True
            break
        size += job.ByteSize() + (0 if notes is None else notes.ByteSize())
        if (is_ahead and notes is not None) or (size > CLAIMED_BYTES and (is_ahead or position)):
            break
        response.jobs.add(job=job, notes=notes)
        puts += [(job.key, job.value, 0), (prefix + TAKEN + key, request.token, request.lease)]
        if notes is None and request.first_notes:
            puts.append((prefix + NOTES + key, request.first_notes, 0))
    return puts


def _is_left_to_client(
    job: mvcc_pb2.KeyValue, notes: mvcc_pb2.KeyValue | None, request: store_pb2.ClaimRequest
) -> bool:
    if notes is None:
        return job.version > 1
    has_lost_worker = job.version > 1 and notes.mod_revision <= job.mod_revision
    return has_lost_worker or any(word in notes.value for word in request.stop_words)


def _read(store: Store, key: bytes) -> mvcc_pb2.KeyValue | None:
    packed = store.latest(key)
    return None if packed is None else mvcc_pb2.KeyValue.FromString(store.value(packed))
