"""Compare raftkv with etcd by running etcd's client libraries and their own test suites on both.

    packages.py     downloads a suite into .raftkv/downloads (ignored by git), checks its hash, and installs it
    suites.py       the suites, and the command that runs each of them
    results.py      reads the result of each test from a report (JUnit's XML, mocha's JSON)
    systems.py      starts three nodes of etcd or of raftkv
    sessions.py     runs one suite on one system
    tls_front.py    adds TLS in front of a server without TLS, for the suite that requires it
    stores.py       the command line of tests.kubernetes and tests.patroni
    inside/         plugins that run in the process of a suite, and pass the server's address to its clients
    differences.py  allowed differences, with their reasons
    comparison.py   compares the results of each test, and prints the table
    baseline.json   the tests that passed on etcd 3.4.23 in the last run of `make compat`
    differential/   sends the same random operations to etcd and to raftkv, and compares every response

`make compat` runs every suite on three nodes of etcd, then on three nodes of raftkv. Every test that passes on etcd
must pass on raftkv, except for the differences in `differences.py`. `make compat` also fails if a listed difference no
longer exists. Continuous integration runs the suites only on raftkv, and compares the results with `baseline.json`.

The suites of Django and `limits` test raftkv's adapters, which run on both systems.

The code of the suites is not in this repository. `tests/server/test_etcdctl.py` compares the output of etcdctl.

Not implemented: suites that need a TLS server with the suite's own certificates.
"""
