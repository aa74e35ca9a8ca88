"""Count the errors that clients get from short disturbances and from routine maintenance. Needs root.

    __main__.py ──► play.py, on the clients' host ──► rows.py  disturbs the members, each on a host of its own
                       └──► clients.py ──► the members, directly and through balancer.py

The hosts are network namespaces. The load is light, because the result is a count and not a speed.

etcd's Go client, the JSON gateway and raftkv's Python clients each run with all endpoints, and behind one address at
each member. Their waiters began before a compaction. A rolling restart only waits for `/readyz`. Calls in flight at a
stopping member are counted apart, because their number depends on the host's load.
"""
