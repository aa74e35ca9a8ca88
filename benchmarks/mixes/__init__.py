"""Mixes of requests from etcd's Go client, on a production installation. The Go program is in load/.

The callers share eight clients of version 3.4, each with all endpoints, and their user may access one prefix. An
operation has a deadline of 5 s, and uses new keys or random ones out of 20,000. Among listings and ranges, one
operation in 20 is a put. Every answer is checked.

The two random mixes have 6,400 keys each, which the callers divide among themselves. A range covers 2 to 20 keys, with
any options. A transaction has up to three comparisons, and in a branch up to four operations of any kind. In the mix of
the mutex, each caller opens a session, locks, gets a key and unlocks, within 30 s.
"""
