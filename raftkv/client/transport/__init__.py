"""Sends operations to servers, and returns their responses.

    operations ─► engine ─► pool ─► connection ─► batch stream, or a call ─► server
                   │
                   queue, calls in flight, deadlines, session, retries

**Batches.** A separate call takes a Python process some hundred microseconds, but an operation in a batch takes only a
few. The client therefore queues operations, and sends several of them together. All operations that arrive while
earlier calls are in flight are sent as one batch. The batches of a connection share a `/raftkv.store.Store/Batches`
stream, and the server can answer them in any order (`batch_stream.py`). The client sends a batch at once, even if the
batch could contain more operations. If the server does not support batches, as with etcd, the client sends each
operation as a separate RPC.

**Exactly once.** The first write of a client opens a session. Each write has a number in the session, and every replica
stores the result of the write until the client has received it (`session.py`). After a failure, the client can
therefore send a write again to any endpoint until the write's deadline. A failover causes a delay, but no error. A
write returns the revision at which it was applied, or raises an error with an `outcome`. The `outcome` of this error is
NOT_APPLIED, or UNKNOWN if the deadline has passed while the write was in flight (`outcomes.py` has the table). If a
server has no sessions, as with etcd, the client sends a write again only if the first attempt was certainly not
applied. A repetition that finds no stored response waits for the first attempt (`overtaking.py`).

**Endpoints.** The client keeps its connection until it is broken, or another one has answered (`pool.py`). If the server
sends nothing for half a second while calls are waiting (`silence.py`), the client tries the other endpoints beside it.
If one of them answers first, it gets the new operations, and those unanswered ones that can be repeated safely. A client
that writes often moves to the leader (`leader_search.py`), and any client leaves a distant member (`near_search.py`).
It stays with the cluster that has answered first (`cluster_check.py`), and can learn the endpoints of its members
(`member_follower.py`). It connects again when its login file is replaced (`login_follower.py`).

**Connections** use HTTP/2 on the event loop (`raftkv.net.http2`, `channel.py`), or the program's grpcio channels
(`grpcio_channel.py`). `interface.py` has what the two have in common. Only `access.py` opens channels. In a namespace, it
wraps each one in a translation of keys (`namespaced_channel.py`).
"""
