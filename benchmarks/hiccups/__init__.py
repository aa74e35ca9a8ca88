"""Count the errors that clients get from short disturbances and from routine maintenance. Needs root.

    __main__.py ──► play.py, on the clients' host ──► rows.py  disturbs the members, each on a host of its own
                       └──► clients.py ──► the members, directly and through balancer.py

The hosts are network namespaces. The load is light, because the result is a count and not a speed.
"""
