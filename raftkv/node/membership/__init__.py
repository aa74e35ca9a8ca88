"""Changes of the members and of the leader.

- `members.py` changes the membership, and `pending_members.py` records members that are being added.
- `voter_keeper.py` replaces failed voters by learners. `spares.py` decides which, and `voter_watch.py` measures how
  long members have not answered.
- `placement.py` decides which voter should lead.
- `transfer.py` transfers leadership, on request or before a node stops.
"""
