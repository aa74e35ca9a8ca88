"""Send the same random operations over gRPC to a real etcd and to raftkv, and compare every response field by field.

    steps.py     the operations: a seed determines the sequence of steps
    watches.py   creates and cancels watches on both systems, and compares their events in order
    comparing.py the fields of a response that must be equal
    runs.py      starts new servers, executes all steps, and stops at the first difference
    shrinking.py finds the shortest sequence of steps that still shows a difference
    __main__.py  python -m tests.compat.differential --operations 20000 --seed 1

Both systems start empty, so their revisions must be equal, too. These values are not compared: IDs of clusters and
members, terms, the remaining time of a lease, hashes (the file formats differ), and the order of keys that are equal in
a sort.

The operations avoid these known differences:

- The minimum TTL of a lease depends on the election timeout: 2 s in etcd, 1 s in raftkv.
- Versions of etcd disagree on a watch of an empty range. raftkv rejects it, as etcd 3.7 does.
- They also disagree on a hash up to the compact revision, so raftkv is compared with the rule of 3.7.
- If a compaction has cancelled a watch, etcd does not accept the watch's ID again on the same stream. raftkv does.
- A watch from the compacted revision on gets the deletions of that revision in raftkv, and in etcd from version 3.4.34
  on.
- Whether a compaction cancels a watch that starts in the past depends on timing. The test cancels such watches before a
  compaction.

`tests/state/mvcc/test_against_etcd.py` compares the store without servers, which is faster. This package extends the
generator of that test. It uses a seed instead of Hypothesis, because one long history finds bugs that a thousand short
ones miss, and because starting a thousand pairs of servers would take an hour. Therefore, this package shrinks a
failing sequence itself, by leaving out steps.

Not covered: leases that expire (`tests/state/lease` covers them), and more than one client at a time.
"""
