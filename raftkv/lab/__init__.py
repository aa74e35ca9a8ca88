"""Local clusters, failure drills, the load generator and the linearizability checker.

- `bench/` measures the rate and latency of a running cluster.
- `cluster/` runs real nodes on this host, and injects faults.
- `drill/` breaks a live cluster and checks the result. It also has the demo, rolling restarts and upgrades.
- `linearizability/` checks whether a history of operations is linearizable.

`drill/` imports `cluster/` and `linearizability/`, which do not import each other.
"""
