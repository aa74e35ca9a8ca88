"""Prepares queues. It writes the transactions of workers in bulk, because real ones would take most of a run."""

from __future__ import annotations

import time
from collections.abc import Callable

import raftkv
from benchmarks.interfaces.trial import TTL_S, Trial
from raftkv.client import calls
from raftkv.client.scheduling.job_store import JobStore, Notes, StoredJob, by_key
from raftkv.client.threads.forwarding import finished
from raftkv.pb.rpc_pb2 import RequestOp, TxnRequest

JOBS_PER_TXN = 16
DUE_AFTER_S = 0.01


def queue_of(t: Trial, state: raftkv.JobState | None = "waiting") -> str:
    """Return the name of a new queue with `size` jobs in a state. Without a state, they were delayed, and are due."""
    name = t.key()
    delay = {"delayed": TTL_S, None: DUE_AFTER_S}.get(state)
    t.node.kv.queue(name).put_many([t.value] * t.size, delay=delay)
    store = JobStore(name)
    if state is None:
        time.sleep(DUE_AFTER_S)
    elif state == "running":
        _change_all(t, store, lambda job: store.claim_all([(job, t.node.leases[0], b"host:1 token")]))
    elif state == "failed":
        _change_all(t, store, lambda job: store.set_aside(job, Notes(error="an error"), job.key))
    return name


def ids_in(t: Trial, name: str) -> list[str]:
    return [job.id for job in t.node.kv.queue(name).jobs()]


def _change_all(t: Trial, store: JobStore, change: Callable[[StoredJob], TxnRequest]) -> None:
    items = by_key(store.jobs, list(t.node.kv.range(prefix=store.jobs)))
    changes = [RequestOp(request_txn=change(StoredJob(key, item))) for key, item in items.items()]
    for first in range(0, len(changes), JOBS_PER_TXN):
        finished(t.node.kv._sender.send(calls.txn(TxnRequest(success=changes[first : first + JOBS_PER_TXN])), None))
