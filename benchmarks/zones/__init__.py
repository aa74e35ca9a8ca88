"""Measure the outage when the leader's zone goes dark, and the latency before and after failovers and restarts.

Zones are network namespaces with delayed packets between them, so the benchmark needs root.

    layouts   the zones, their distances and their members
    play      one trial on a new cluster, in a process of its own
    outage    the trial in which a zone goes dark under its clients
    latency   the trial that compares the latency after each event with that before
    callers   the load of both trials
    report    the tables, and the checks

Each run has other member IDs. etcd's Go client runs in `etcd grpc-proxy`, uses all members in turn, and gives a put up
after 0.2 s in an outage. With etcd, the Python client cannot repeat a write, so only its reads count there. The new
client lists the unreachable members first.
"""
