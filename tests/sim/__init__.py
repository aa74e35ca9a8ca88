"""A deterministic simulator: a whole cluster in one process, in virtual time, with random faults.

A seed determines the whole run. The same seed always gives the same elections, crashes and trace.

    swarm ──► the faults of this seed: rates, sizes, speeds                schedule: which of them are left out
                 │                                                             │ (shrink)
    nemesis ─► world: clock and network ──► member ─────────────────┐          │
                 │                            │ core: a core    │ nodes: a whole node
                 │                            ▼                     ▼
                 └──────────────────────► checkers: check all invariants after every step

In some runs, the cluster has a fixed number of voters, and the leader replaces lost voters by spares.

A run has two phases (`scenario`). The first phase tests safety: any fault may happen at any time, and no invariant may
break. The second phase tests liveness. The simulator repairs a quorum while the other nodes keep their faults, and the
quorum must elect a leader and commit entries. At the end, the simulator repairs all nodes, and they must catch up
without another election.

The simulator has ten *tiers*, each in a package of its own. They are numbered from one in this order:

- `core` runs Raft cores with simulated disks, networks and state machines, a thousand runs per minute.
- `nodes` runs all code of `raftkv serve` between its sockets and the operating system: the node, the state machine
  on LMDB, the log and its recovery. It simulates the event loop's time and the disk of the log.
- `infrastructure` has its own faults and checks. It runs `raftkv serve` from its flags on, and plays the infrastructure,
  which empties, copies and clones disks, and rolls the tie-breaker's record back.
- `minority` runs the same nodes. It gives a minority lasting faults, and checks that the others serve in time.
- `ttls` checks that their keys and leases end on time, and `hiccups` that a hiccup causes no error.
- `application` runs an application on the Python client, with users, locks, jobs and watches.
- `placement` runs cores in zones for minutes, and checks that the leader and the voters come to rest.
- `verdict` gives these cores lasting faults, and checks that they survive each loss that their verdict allows.
- `renewals` gives whole nodes slow state machines, and checks what a confirmed renewal promises.

`python -m tests.sim` runs any number of seeds, repeats one seed with a readable trace, and reduces a failing run to the
faults that are needed for the failure. `known_bugs` contains patches that plant common bugs in the core and the node.
The simulator must detect each planted bug, which proves that its checks work.

The simulator does not cover gRPC and sockets, crashes during an LMDB commit or while a snapshot replaces the state,
and power cuts on real file systems. `tests/storage_faults` covers the failures of disks.
"""
