"""The Python client for raftkv and etcd.

    with raftkv.connect("10.0.0.1:2379,10.0.0.2:2379") as kv:
        kv.put("config/mode", "blue")
        kv.get("config/mode").text

`AsyncClient` and `Client` have the same methods, and use the same code (`sending.py`):

    Client (threads) ──► BlockingSender ─► Runner: an event loop on a thread ──┐
                                                                               ├─► engine ─► pool ─► connection
    AsyncClient (tasks) ──► AsyncSender ───────────────────────────────────────┘

| folder | |
|---|---|
| `transport/` | sends requests and returns their responses, with a queue, batches, sessions and connections |
| `watches/` | watches, and local copies of keys that are kept up to date |
| `coordination/` | leases, locks, elections |
| `scheduling/` | leadership, semaphores, job queues, periodic jobs |
| `threads/` | the thread that runs the event loop of a blocking client |

The *engine* queues, batches and repeats requests. The *pool* chooses the endpoint. A *session* numbers the client's
writes, so that the cluster recognizes a retry.

`calls.py` converts arguments to requests, and responses to results. Every call returns or raises an error within its
timeout, which is five seconds by default, even if no server responds.

Limits: a range is read in pages only in ascending order of its keys; otherwise it is one response. A forked child can
use a blocking client, unless it runs on grpcio channels, but not an asyncio client.
"""

from __future__ import annotations

from raftkv.client.asynchronous import AsyncClient, AsyncRange, AsyncTxn
from raftkv.client.bulk import Rows
from raftkv.client.calls import Key, Old, Sort, Value
from raftkv.client.connecting import Channels, connect
from raftkv.client.coordination.asyncio_wrappers import AsyncElection, AsyncLease, AsyncLock
from raftkv.client.coordination.electing import AsyncObservation, Election, Observation
from raftkv.client.coordination.leasing_sync import Lease, LeaseLostEvent
from raftkv.client.coordination.locking import Lock
from raftkv.client.coordination.registering import AsyncRegistration, Registration
from raftkv.client.limits import Limits
from raftkv.client.maintenance import Alarm, AsyncMaintenance, Maintenance, Target
from raftkv.client.scheduling.every import AsyncRun, AsyncSchedule, OnCrash, Run, Schedule
from raftkv.client.scheduling.job_listing import JobInfo, JobState
from raftkv.client.scheduling.job_queue import AsyncJobQueue, JobQueue
from raftkv.client.scheduling.job_queues import AsyncJobQueues, JobQueues
from raftkv.client.scheduling.job_waiting import JobFailed
from raftkv.client.scheduling.jobs import AsyncJob, Job
from raftkv.client.scheduling.lost_jobs import JobLost
from raftkv.client.scheduling.periods import Missed, Period
from raftkv.client.scheduling.semaphore import AsyncSemaphore, Semaphore
from raftkv.client.snapshot_file import Writable
from raftkv.client.synchronous import Attempt, Client, Range, Txn
from raftkv.client.transacting import AsyncAttempt
from raftkv.client.transaction import Condition, KeyReference, Operand, Operations, TxnBuilder, TxnOperation
from raftkv.client.values import (
    CompactResult,
    DeleteResult,
    HashResult,
    IncrementResult,
    Json,
    KeyValue,
    Member,
    PutResult,
    RangeResult,
    Status,
    TxnResult,
)
from raftkv.client.watches.following import AsyncFollow, Follow
from raftkv.client.watches.mirroring import AsyncMirror, Codec, Mirror, OnChange, OnError
from raftkv.client.watches.watch_cursor import Only, WatchBatch, WatchEvent
from raftkv.client.watches.watching import AsyncWatch, Watch
from raftkv.durations import Duration
from raftkv.net.client_tls import Pem

__all__ = [
    "Alarm",
    "AsyncAttempt",
    "AsyncClient",
    "AsyncElection",
    "AsyncFollow",
    "AsyncJob",
    "AsyncJobQueue",
    "AsyncJobQueues",
    "AsyncLease",
    "AsyncLock",
    "AsyncMaintenance",
    "AsyncMirror",
    "AsyncObservation",
    "AsyncRange",
    "AsyncRegistration",
    "AsyncRun",
    "AsyncSchedule",
    "AsyncSemaphore",
    "AsyncTxn",
    "AsyncWatch",
    "Attempt",
    "Channels",
    "Client",
    "Codec",
    "CompactResult",
    "Condition",
    "DeleteResult",
    "Duration",
    "Election",
    "Follow",
    "HashResult",
    "IncrementResult",
    "Job",
    "JobFailed",
    "JobInfo",
    "JobLost",
    "JobQueue",
    "JobQueues",
    "JobState",
    "Json",
    "Key",
    "KeyReference",
    "KeyValue",
    "Lease",
    "LeaseLostEvent",
    "Limits",
    "Lock",
    "Maintenance",
    "Member",
    "Mirror",
    "Missed",
    "Observation",
    "Old",
    "OnChange",
    "OnCrash",
    "OnError",
    "Only",
    "Operand",
    "Operations",
    "Pem",
    "Period",
    "PutResult",
    "Range",
    "RangeResult",
    "Registration",
    "Rows",
    "Run",
    "Schedule",
    "Semaphore",
    "Sort",
    "Status",
    "Target",
    "Txn",
    "TxnBuilder",
    "TxnOperation",
    "TxnResult",
    "Value",
    "Watch",
    "WatchBatch",
    "WatchEvent",
    "Writable",
    "connect",
]
