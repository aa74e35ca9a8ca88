"""etcd's JSON gateway: the gRPC API as JSON over HTTP, and the endpoints for monitoring.

      curl, etcd3gw, Patroni                       monitoring, Prometheus
           │ POST /v3/kv/range {"key":…}                │ GET /health /livez /readyz /version /metrics
           ▼                                            ▼
      routes.py       routing, for the client port and for the metrics port, with any version of HTTP
           ▼                                            ▼
      rpc.py          JSON to a request,           probes.py
                      response to JSON
           ▼                                            ▼
      the handlers of the gRPC server in the same process

Before the routing, `raftkv.server.site_guard` rejects requests of other web sites.

Each method is implemented only once, because the gateway calls the gRPC server's handlers with a `JsonCall`
(`rpc.py`). `routes.py` lists the HTTP paths of etcd's API.

The gateway sends the same responses, error texts and status codes as etcd 3.7. Error responses also have the fields of
etcd 3.4, which Patroni and APISIX read. The descriptions of malformed requests differ from etcd's.

The size limit for the JSON text of a request is twice the size limit for a gRPC request. If a client reads a stream
slowly, the RPC method that sends the stream waits for the client.

The gateway does not implement `Trailer` headers, redirects, and the request header `X-HTTP-Method-Override`. A request
for a path such as `//v3` gets status 404, where etcd redirects to `/v3`.
"""

from __future__ import annotations

from raftkv.server.gateway.probes import Probes
from raftkv.server.gateway.routes import client_answer, metrics_answer

__all__ = ["Probes", "client_answer", "metrics_answer"]
