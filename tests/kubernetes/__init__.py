"""Run Kubernetes' own programs on three nodes of raftkv instead of etcd, and inject faults into these nodes.

    __main__.py         `make kubernetes`: injects the faults, and measures their effect on Kubernetes
    control_plane.py    installs and starts the API server, the controllers and the scheduler
    load.py             one client that changes an object continuously, and one that watches this object
    going_back.py       destroys the store below the API server, and restores a snapshot or takes over from a backup
    test_cluster.py     a short version for `make test-long`; also checks that Kubernetes accepts the manifest in cluster/

The controllers and the scheduler exit if they cannot renew their lock for ten seconds. The test starts no containers.
The only node of the Kubernetes cluster is an object in the store, and a pod counts as started when the scheduler has
assigned it to this node.

Not covered: more than one API server.
"""
