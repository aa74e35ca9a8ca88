"""The start of a member: whether it resumes, creates a cluster, joins one, copies the data, waits or refuses.

    ┌─► facts.py ──► decision.py ──► Wait, Add, Rebuild ───────────────────────────────────────────┐
    │   directory,   a pure          Resume, Create, Join ─► opening.py ─► Server ─► data is lost ─┤
    │   members,     function        Refuse ─► the process ends                                    │
    │   tie-breaker                                                                                │
    └──────────────────────────────── the loop in node_process.py ─────────────────────────────────┘

| module | content |
|---|---|
| `bootstrap.py` | the identity and the first state of a new member |
| `earlier_cluster.py` | signs that the cluster of a node without data exists already |
| `waiting.py` | the health checks of a node that waits for other members |
| `join.py`, `rebuilding.py` | the steps `Add` and `Rebuild` |
| `promotion.py` | how such a new member gets its vote |
| `force_new_cluster.py` | `--force-new-cluster` |
| `copied_data.py` | the revision bump of an only voter that starts from a copy of its files |
| `free_ports.py`, `reachable.py` | the addresses of this node |
| `own_address.py` | whether this node is a clone of a running member |
| `stored_addresses.py` | the addresses that let a member restart without a name server |
| `unhandled_errors.py` | the stop after an error in a timer, callback or thread |
| `systemd.py` | notifications for systemd |

In a *rebuild*, a member that has lost its data returns as a new one. The *tie-breaker* is a record outside the cluster
(`raftkv.node.tie_breaker`).

Not implemented: a second rebuild in one process. The node then ends, and its supervisor starts it again.
"""
