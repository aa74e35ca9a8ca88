"""Run two PostgreSQL servers under Patroni, which provides failover, on three nodes of raftkv, and inject faults into
these nodes.

    __main__.py     `make patroni`: injects the faults, and measures their effect on PostgreSQL
    servers.py      starts Patroni and its PostgreSQL as in production
    patroni.yml     the usual configuration of Patroni, without anything specific to raftkv
    inside/         a writer that records acknowledged rows; runs in the Python in which Patroni is installed
    test_driver.py  sends the requests of Patroni's etcd driver to a node; part of `make test`

If Patroni cannot renew its lock in the store for ten seconds, it demotes its primary, and PostgreSQL accepts no writes.

Not covered: more than two PostgreSQL servers, and Patroni's own test suite.
"""
