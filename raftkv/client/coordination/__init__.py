"""Leases, and the locks and elections built on them.

    Lock, Election ──► Contender ──► AsyncContender: queue, own, leave
                                         │ LocalMutex   callers in this process, one at a time
                                         │ KeyQueue     contenders in the cluster, in order of their create revisions
                                         │ LeaseKeeper  deletes the contender's key if this process dies
                                         └ Ownership    lost with the lease or the key

`AsyncLock`, `AsyncElection` and `AsyncLease` wrap the same objects for asyncio (`asyncio_wrappers`).

A *contender* holds or waits for a lock, or is a candidate in an election. A shared lock has another rule for becoming
an owner (`reader_queue`). A blocking lock that is free and briefly held stays on the calling thread (`direct_hold`).

The client renews a lease three times per TTL, with ordinary calls. The owner of a lease uses its own clock to decide
whether the lease has expired. A process that was paused for too long therefore notices the loss at its next check. It
can also be paused just after a check, however, so everything that a lock protects must check the fencing token, as in
`kv.txn().when(lock.fence)`.

Locks and elections use the same queue of keys as etcd's Go client (`raftkv.pb.key_queue_requests`). Cleanup, such as
releasing a lock, runs in tasks that belong to the client (`loop_tasks.run_to_completion`), because the caller's own
task might have been cancelled.

Not implemented: one call that renews several leases. A client with a thousand leases of 10 s therefore sends 300
renewals a second.
"""
