"""The server of a node, which offers etcd's gRPC API, raftkv's own gRPC service, and plain HTTP on one port.

      etcdctl, etcd clients             raftkv's client
             │ /etcdserverpb.KV/…            │ /raftkv.store.Store/Batches
             ▼                               ▼
       KvService  ClusterService  MaintenanceService  StoreService      check the request, with etcd's rules and texts
             └───────────────┬───────────────┘
                        Node.submit        Node.read        Node.read_local
                     (waits for the end     (ReadIndex)      (serializable)
                      of an election)

Every node accepts every request, and forwards it to the leader if necessary. During an election, a request waits until
the client's deadline. If a write fails, the gRPC trailer `raftkv-outcome` is `not-applied` or `unknown`.

raftkv's own client sends batches of operations (`services/batches.py`). Most of them share one gRPC stream, and are
answered in any order (`services/batch_stream.py`).

| part | content |
|---|---|
| `services/` | the RPCs, one service per file; `all_services.py` creates them |
| `calls/`, `auth/` | the code that all RPCs share: dispatch, deadlines, limits, and the identity of the caller |
| `queues/` | locks and elections: queues of keys, built from ordinary transactions, watches and leases |
| `background/` | background tasks, such as the alarm CORRUPT; `tasks.py` lists them |
| `profiles.py` | the flags and the limits that a quorum of the voters supports |
| `space/` | compaction, eviction and the alarm NOSPACE, when the store fills up |
| `gateway/`, `metrics/`, `page/` | plain HTTP, with an interface to the server in `sources.py` |
| `handover.py` | moves the clients of a stopping member |
| `server.py` | starts and stops a whole node: directories, log, state machine, core, transport and the above |

An RPC method sees its caller only through `raftkv.net.listeners.call`, so the same method serves gRPC and JSON.

For watches, `services/watch_feed.py` reads the changes from the store, `raftkv.state.watch` distributes them, and
`services/watch.py` serves the streams.

Limits: the RPC Downgrade rejects every target version. A node answers no requests while it defragments its database.
"""

from __future__ import annotations

from raftkv.server.server import Server
from raftkv.server.sources import Answers, MakeAnswers, Sources

__all__ = ["Answers", "MakeAnswers", "Server", "Sources"]
