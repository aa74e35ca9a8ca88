"""The gRPC services that clients call. `all_services.py` creates them.

    a call ─► calls/dispatch.py ─► a method of a service ─► Node.submit, Node.read or Node.read_local
              caller, deadline     validation, limits

Each service lists its methods by gRPC path. A method validates the request, passes it to the node, and returns the
response or raises a `RequestError`. Checks that must have the same result on all members belong to the state machine.

| API | modules |
|---|---|
| etcd's keys and watches | `kv`, `range_stream`, `watch`, `watch_feed` |
| etcd's leases, locks and elections | `lease`, `renewals`, `lock`, `election` |
| etcd's administration | `cluster`, `maintenance`, `snapshots`, `auth` |
| raftkv's client | `batches`, `batch_stream` |
| raftkv's administration | `settings`, `tie_breaker`, `backup`, `report`, `flight`, `drill`, `jumps` |
| gRPC's health checks | `health` |

A new method needs its definition in `proto/`, and its permissions in `raftkv.server.auth.access`.

Not implemented: downgrades. `Downgrade` rejects every target version.
"""
