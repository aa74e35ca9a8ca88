"""The asyncio API. `raftkv.aio.connect(...)` returns a client with the same methods as the blocking client.

    async with raftkv.aio.connect("10.0.0.1:2379") as kv:
        await kv.put("config/mode", "blue")
        async for item in kv.range(prefix="config/"):
            ...

Results and exceptions are those of `raftkv`.
"""

from __future__ import annotations

from raftkv.client.asynchronous import AsyncClient, AsyncRange, AsyncTxn
from raftkv.client.connecting import connect_async as connect
from raftkv.client.coordination.asyncio_wrappers import AsyncElection, AsyncLease, AsyncLock
from raftkv.client.coordination.electing import AsyncObservation
from raftkv.client.coordination.leasing import AsyncLost
from raftkv.client.coordination.registering import AsyncRegistration
from raftkv.client.maintenance import AsyncMaintenance
from raftkv.client.scheduling.every import AsyncRun, AsyncSchedule
from raftkv.client.scheduling.job_queue import AsyncJobQueue
from raftkv.client.scheduling.job_queues import AsyncJobQueues
from raftkv.client.scheduling.jobs import AsyncJob
from raftkv.client.scheduling.semaphore import AsyncSemaphore
from raftkv.client.transacting import AsyncAttempt
from raftkv.client.watches.following import AsyncFollow
from raftkv.client.watches.mirroring import AsyncMirror
from raftkv.client.watches.watching import AsyncWatch
from raftkv.embedded.member import member_async as member

__all__ = [
    "AsyncAttempt",
    "AsyncClient",
    "AsyncElection",
    "AsyncFollow",
    "AsyncJob",
    "AsyncJobQueue",
    "AsyncJobQueues",
    "AsyncLease",
    "AsyncLock",
    "AsyncLost",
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
    "connect",
    "member",
]
