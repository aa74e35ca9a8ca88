"""Notices failures of this node and of its leader.

- `health.py` and `watchdogs.py` decide whether this node is healthy enough to lead.
- `fast_failover.py` starts an election soon after the leader's process has died.
- `flight_record.py` records elections and failures, for `raftkv why`.
"""
