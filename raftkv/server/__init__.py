"""The server of a node, which offers etcd's gRPC API, raftkv's own gRPC service, and plain HTTP on one port.

      etcdctl, etcd clients             raftkv's client
             │ /etcdserverpb.KV/…            │ /raftkv.store.Store/Batches
             ▼                               ▼
       KvService  ClusterService  MaintenanceService  StoreService      check the request, with etcd's rules and texts
             └───────────────┬───────────────┘
                        Node.submit        Node.read        Node.read_local
                     (waits for the end     (ReadIndex)      (serializable)
                      of an election)

Clients can send every request to every node, which forwards it to the leader if necessary. During an election, a
request waits for the new leader until the client's deadline. If a write fails, the gRPC trailer `raftkv-outcome` is
`not-applied`, or `unknown` if the write might have been applied.

raftkv's own client sends its operations in batches. Most batches of a connection share one gRPC stream, and the server
can answer them in any order (`services/batch_stream.py`). `services/batches.py` explains what a batch can contain.

| part | content |
|---|---|
| `services/` | the RPCs, one service per file |
| `calls/`, `auth/` | what all RPCs share: dispatch, deadlines, limits, and the identity of the caller |
| `queues/` | the queues of keys behind locks and elections |
| `background/` | background tasks of a running node |
| `gateway/`, `metrics/`, `page/` | plain HTTP, with an interface to the server in `sources.py` |
| `startup/` | which member a node is, and what it does when its data is lost |
| `server.py` | starts and stops a whole node: directories, log, state machine, core, transport and the above |

An RPC method knows its caller only through the interface in `raftkv.net.listeners.call`, so the same method serves gRPC
and JSON.

`services/watch.py` serves the streams on which clients watch keys. `services/watch_feed.py` reads the changes of keys
from the store, and `raftkv.state.watch` distributes the changes to the watches. A lock or an election is a queue of
keys (`queues/key_queues.py`). raftkv builds these queues with the same transactions, watches and leases that clients
can use.

A node automatically raises two kinds of alarms, NOSPACE and CORRUPT. NOSPACE means that a node's database is too large
(`background/space.py`). CORRUPT means that the data of the members differs (`background/corruption.py`).
`calls/limits.py` rejects the writes that an active alarm forbids.

Limits: the cluster cannot be downgraded, so the RPC Downgrade rejects every target version. A node answers no requests
while it defragments its database.
"""

from __future__ import annotations

from raftkv.server.server import Server
from raftkv.server.sources import Answers, MakeAnswers, Sources

__all__ = ["Answers", "MakeAnswers", "Server", "Sources"]
