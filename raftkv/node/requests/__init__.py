"""The commands and linearizable reads of this node's clients, until they have a response.

- `requests.py` keeps them. They wait during an election, and are refused while the node is cut off from the cluster.
- `proposals.py` gathers commands into proposals, and ensures that each is applied at most once.
- `admission.py` refuses a flood of commands, and `write_queue.py` decides which of the others are next.
- `cost_scheduler.py` lets costly commands into the log one after the other, and `bytes_in_flight.py` limits the bytes in flight.
  `cost_estimate.py` estimates their cost, and `measured_costs.py` measures it for txns that keep ending sooner than that.
  `reservations.py` takes the memory for their responses.
- `early_renewals.py` answers lease renewals that are committed, but wait behind unapplied entries. `waiting_grants.py`
  renews the leases whose grants wait there.
- `reads.py` handles linearizable reads.
- `retry_timer.py` decides when to repeat requests, and `deadlines.py` when they expire.
"""
