"""Tier four of the simulator: a healthy quorum serves at its own speed, whatever the other members do by accident.

    faults ─► hardware: the link, disk, processor and clock of each host ─► `raftkv serve`, as in tier three
                                                                               ▲ gRPC
    run: chooses the healthy quorum, and checks that its members stay       clients: check the time of each request

A seed chooses a quorum of healthy voters. The other voters and the spares get faults that last, and often the first
leader is among them. Unlike in tier three, nodes have the default timeouts, run their watchdogs, and measure their links.

Computing takes no virtual time, except for applying entries in the seeds with `floods`. `benchmarks.failover` measures
rates with real processes.
"""
