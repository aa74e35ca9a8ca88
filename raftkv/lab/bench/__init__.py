"""Measures a running cluster of raftkv or etcd, for `raftkv bench`.

    measurement ─► worker processes ─► generator ─► workload ─► cluster
       │   ▲                               │                      ▲
       │   └──────── a tally per lap ◄─────┘                      │
       ├─► observer: versions, leader, size ──────────────────────┘
       └─► result ─► table, JSON, HTML page

A *lap* is a reporting interval, and its *tally* has the counts and latencies of its calls.

`generator.py` does not depend on keys or clusters, so `raftkv check perf` and the benchmarks of the repository use it,
too. `inspection.py`, `keyspace.py` and `allowance.py` protect an application in the same store. `caveats.py` says when
figures mislead.

Not implemented: loads of watches and leases, and generators on several hosts.
"""
