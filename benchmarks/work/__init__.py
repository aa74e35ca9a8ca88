"""Count the work that three members do for one lone request, and in an idle second.

    requests.py ──► three times profiled_node.py ──► a file of counters for each ──► __main__.py reads them
                                   └─ strace ──────► a line for each system call ──┘  after every request

Times vary with the host, so they hide a gain of a few percent. Counts show it.
"""
