"""The replicated state of a node, which results from applying the log.

| package | what it holds |
|---|---|
| `machine/` | the state machine: applies log entries in order, answers reads, makes snapshots |
| `mvcc/` | keys with all their versions, in LMDB |
| `lease/` | leases and the clock that ends them |
| `auth/` | users, roles and permissions |
| `watch/` | delivery of changes to watchers |
| `command_table.py`, `replicated_limits.py` | the kinds of commands, and the numbers that decide their results |

Every replica applies the same entries and must reach the same state. The code that applies entries therefore uses no
clock of the host, no random numbers and no network.
"""
