"""Notices failures of this node and of its leader.

- `health.py` and `watchdogs.py` decide whether this node is healthy enough to lead.
- `peer_table.py` has the facts about the peers, which the other modules read.
- `serving.py` decides whether this node sends its clients to other members, because of a long wait (`waits.py`) or a
  partition (`isolation.py`).
- `leader_link.py` finds a leader whose link is much slower than the others.
- `peer_loads.py` tells a busy cluster from a faulty leader.
- `lags.py` measures how far each member is behind, with `entry_ages.py`.
- `former_leaders.py` finds a replaced leader that cannot learn of its successor.
- `round_trips.py` decides which links the time limits follow.
- `fast_failover.py` starts an election soon after the leader's process has died.
- `distance_log.py` logs that a long round trip has made the election timeout longer.
- `flight_record.py` records elections and failures, for `raftkv why`.
"""
