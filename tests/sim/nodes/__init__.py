"""Tier two of the simulator: all code of `raftkv serve` between its sockets and the operating system, in virtual time.

    clients ─► network ─► Node ─► ApplyQueue ─► StateMachine on LMDB        (ports: the order of jobs)
                           │  └─► WalQueue ───► Wal ─► Files, a fake disk   (disk: its expected contents)
                           └────► Link ───────► World: loss, repeats, cuts  (link)

The simulator replaces only the disk, the network, the clock and the threads. `loop` is an asyncio event loop in virtual
time that runs all nodes. If a node is paused, everything that it has started stops, and if it is killed, everything
that it has started is discarded. The same event loop also does the work of a node's threads, in the same steps but at a
later time.

After a crash, the simulated disk keeps a random part of the sectors and file names that were not synced. LMDB uses real
files, and loses changes that were not committed. `raftkv.lab.linearizability` checks the histories of clients with both
of its methods.
"""
