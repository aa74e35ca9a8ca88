"""Tier three of the simulator: the infrastructure around `raftkv serve`, with its volumes, copies, clones and restarts.

    episodes ─► host: a disk, and a supervisor that restarts the node ─► node_process.run, as in `raftkv serve`
                                                                            │ HTTP/2 in memory (network)
    checks   ◄─ every applied entry, acknowledged write and exit ◄──────────┘

A node runs all its code: the start, the handshakes, the rebuild of a member, and `--force-new-cluster`. `fakes` replaces
only its threads, its sockets, its random numbers and the storage of the tie-breaker's record. Data directories are real
files, and a crash leaves a copy of them. Torn writes are left to tier two.

Half of the seeds are *mild*: they have only episodes after which the manual promises that no write is lost, and that the
cluster heals by itself. Half of these end with a second cluster (`meetings`). In the other seeds, anything happens to any
number of members. Writes can then be lost, but members must not mix two histories, or discard writes. At the end, an
operator follows the manual if necessary.

From `FIRST_AUTO_SEED` on, members have `--initial-cluster-state auto`, and most seeds draw `empty_disks`.
"""
