"""Drills: break a live cluster on purpose, measure what clients observe, and judge whether the cluster kept its
guarantees.

    options ─► target.py   a healthy raftkv cluster of three or more, without keys under the drill's prefix?
                  │
               lock.py     one drill at a time
                  │ each round
               canary.py   clients that record every operation ──┐
               faults.py   break the leader, then heal ──────────┼─► measuring.py ─► verdict.py ─► table, JSON
               leader_tracker.py  leader and term over time ─────┘                  └─► report.py, chart.py: an HTML file

``run.py`` runs these steps in order. Whether a drill succeeds or fails, ``run.py`` heals the cluster, deletes the
drill's keys and releases the lock.

In a local cluster, faults are injected from outside the nodes, with signals and cut links. In a cluster on other hosts,
a drill can ask the leader to transfer its leadership. Nodes that were started with ``--enable-drills`` can also inject
faults into themselves. Faults that a node injects into itself end after a time limit, even if nobody heals them. If the
drill's process dies, ``guard.py`` heals the local cluster.

``demo.py`` and ``traffic.py`` contain the demo, which kills a leader and shows the outage. ``rolling.py`` restarts or
upgrades all nodes, one after the other, while clients send requests.

Not implemented: faults on followers, several faults at once, clock faults, and clusters with members that serve no
clients. If a drill dies without cleaning up, its keys remain in the cluster, and the next drill refuses to start
because of these keys.
"""
