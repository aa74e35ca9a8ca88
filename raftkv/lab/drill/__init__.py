"""Drills: break a live cluster on purpose, measure what clients observe, and check whether it kept its guarantees.

    options ─► target.py   a healthy raftkv cluster of three or more, without keys under the drill's prefix?
                  │
               lock.py     one drill at a time
                  │ each round
               zone_check.py  can the others continue without the zone (failure domain)?
               canary.py   clients that record every operation ──┐
               lasting.py  a lease, and a watch that resumes ────┤
               faults.py   break the leader or a zone, and heal ─┼─► measuring.py ─► verdict.py ─► table, JSON
               leader_tracker.py  leader and term over time ─────┘                  └─► report.py: HTML

``run.py`` runs these steps. Whatever the result, it heals the cluster, deletes the drill's keys and releases the lock.
``takeover.py`` checks that the others served during the fault, and ``kept_result.py`` stores the result in the cluster.

In a local cluster, faults come from outside, as signals and cut links, and ``guard.py`` heals them if the drill dies.
On other hosts, a drill can transfer leadership. Nodes with ``--enable-drills`` also inject faults into themselves,
which end after a time limit even if nobody heals them.

``demo.py`` and ``traffic.py`` are the demo, which kills a leader and shows the outage. ``rolling.py`` restarts or
upgrades all nodes under load. They share ``writer.py`` for their load, and the demo and drills share ``view.py``.

Not implemented: faults on one follower, several faults at once, clock faults, and members that serve no clients. The
keys of a drill that dies remain in the cluster, and the next drill refuses to start because of them.
"""
