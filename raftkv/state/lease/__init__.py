"""Leases: keys that are deleted when their owner stops renewing the lease. Time is replicated in the log.

    owner ── grant, keep alive ──► command ──► log ──► deadline = replicated clock + TTL + slack
                                                        │
    leader's ticks ──► clock ──► "it is now 4250 ms" ──►│ replicated clock = 4250
                                                        └─► expired leases are removed with their keys

The clocks of different nodes do not agree. In etcd, only the leader's memory has the remaining time of each lease, so
every change of the leader restores the full TTL, and a lease can exist long after its last renewal. In raftkv, the
replicated state contains a clock in milliseconds, which only the leader advances, with a log entry. While leases exist,
the leader advances it about four times a second, and at the next deadline. A lease ends with the entry that moves the
clock past its deadline, and therefore at the same log index on every node. Leases end in the same order everywhere (by
deadline, then ID), and all keys of a lease are deleted in one revision.

- A renewal is a log entry, too. When the client gets the response, a quorum has stored it, so every later leader has
  it.
- A new leader continues from the replicated clock, which stops while there is no leader. A lease can therefore outlive
  its TTL by an election and a quarter of a second, but never ends early.
- A deposed leader cannot end a lease: nodes ignore an advance that was created in an earlier term than its log entry.
- A leader's own clock can be up to half a second ahead of the replicated clock. Each deadline is therefore half a
  second later than the TTL requires. If no log entry can be committed, the replicated clock stops, too.
- While many committed entries wait to be applied, the clock in the log runs ahead of the applied one
  (`raftkv.node.lease_clock`).
- While there are no leases, the leader advances the clock only to expire client sessions (`machine.sessions`) and login
  tokens.

The TTL of a key must also run while the store is stopped. A lease that is granted with `countsStops` therefore gets an
*expiry time*, in addition to its deadline. While there are such leases, each advance also contains the store's time
(`raftkv.node.store_time`), which includes the time while it was stopped. The leader makes an advance directly after
such a grant, and the TTL runs from there. The lease ends at its deadline or its expiry time, whichever comes first. A
renewal removes the expiry time. A new leader makes its first advance at once, and linearizable reads wait for it.

    validate   limits of TTLs                     clock     when the leader advances the replicated clock
    commands   grant, renew, revoke, advance      reading   time to live, list of leases

`raftkv.state.mvcc.leases` stores leases, in the same transaction as their keys. Leases are not kept in memory, and
expired leases are found without a scan of all leases.

Limits: all keys of a lease are deleted in one revision, which blocks the state machine for about 10 µs per key. Listing
all leases takes 1 µs per lease.
"""
