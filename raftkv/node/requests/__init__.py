"""The commands and linearizable reads of this node's clients, until they have a response.

- `requests.py` keeps them. They wait during an election, and are refused while the node is cut off from the cluster.
- `proposals.py` proposes commands in batches, and ensures that each is applied at most once.
- `admission.py` refuses a flood of commands, and `write_queue.py` decides which of the others are next.
- `early_renewals.py` answers renewals that are committed, but wait behind a backlog.
- `reads.py` handles linearizable reads.
- `retry_timer.py` decides when to repeat requests, and `deadlines.py` when they expire.
"""
