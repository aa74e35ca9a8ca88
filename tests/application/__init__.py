"""An application on `raftkv.aio` that checks raftkv's guarantees. Tier seven of the simulator and the nemesis run it.

    features ── steps ──► clients ──► cluster ──► one watch of all keys ──► history
        └────── expectations ─────────────────────────────────────────────────┴──► checks

A feature repeats its steps on clients that it shares with the others, and notes what they return. At the end, these
results are compared with the history. The history itself must have no gap, contain each acknowledged write once, and
lead to the keys that every member has.

In a *calm* run, there is only maintenance, and any error of a call is a violation. Otherwise, calls may time out and
leases may be lost, but every step must succeed again after the repair.

The application uses no thread, and only the event loop's clock and seeded random numbers.

It also sends random requests and watches, as users whose rights change, and a model must give the same responses.
Workers and lock holders act after another one has replaced them, and must change nothing.
"""
