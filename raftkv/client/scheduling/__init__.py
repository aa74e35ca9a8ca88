"""Coordinates several processes with leadership, periodic jobs, semaphores and job queues. This package needs only keys,
leases and transactions, so it also works with etcd.

| module | method | guaranteed, whichever processes die | not guaranteed |
|---|---|---|---|
| `leading.py` | `leading` | at most one process considers itself the leader | that an earlier leader stops in time |
| `every.py` | `every` | each period's run is completed once, with its writes | that the job *runs* only once |
| `semaphore.py` | `semaphore` | at most n processes consider themselves holders | protection of data outside the store |
| `job_queue.py` | `queue` | each job is completed once, with its writes | that the job *runs* only once; the order of jobs |

Each owner (a leader, the holder of a slot, or a worker with a job) has a *fence*: a condition for transactions that
holds only while this process is the owner. A process can be paused at any point. Therefore, only a write with the
condition `fence` certainly comes from the current owner.

The coroutines of the asynchronous classes only await calls of the client's `Sender` (`raftkv.client.sending`). The
blocking classes therefore use the same coroutines, which `blocking` runs in the calling thread.

Limits: each schedule and each queue with a worker needs a lease of its own.
"""
