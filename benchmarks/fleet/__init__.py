"""Faults on a cluster that has history, mutual TLS, users and many clients.

    scenarios.py  a fleet and a fault
         │
    rig.py        starts members (tests/rigs/production.py) and clients, and measures what a fault does to them
         ├─ bystander.py     one more client, which writes and puts the marks
         ├─ real_clients.py  etcdctl, and raftkv's Python client
         └─ model_process.py ── go_model.py ── go_channel.py ── tls_connection.py     most of the clients

Each client keeps a key alive with a lease, and watches shop/config/. A *mark* is a put there that follows a fault. The
clients are *served* when 99 % of them have received it.

The model has the Go client's renewals, logins, retries and backoff. Each client has a connection to every member, or
behind a balancer one to any member that accepts it. The watches date from all parts of the history. A lease is *lost*
if its client gives it up, or learns that it has expired. CPU time counts until all clients have renewed their leases.

In a rolling restart, each member gets SIGTERM 2 s after the previous one serves again. A mark follows each signal and
each exit, and the slowest counts.

Not implemented: distant clients, a user for each client, and a real balancer, which would need a core of its own.
"""
