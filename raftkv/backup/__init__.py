"""Continuous backup: one process copies the Raft log to an archive, and keeps a standby database restored from it.

    any member ──► source.py ──► spool ──► shipping.py ──► ARCHIVE ──► standby.py ──► local database
        │          entries, stamps                          ▲   │                          │
        └── a snapshot now and then ──► bases.py ───────────┘   └─► restore.py        take_over.py
                                                                    revert.py, lost.py

The archive stores log entries, not watch events, because the log has leases and users, and can be replayed without a
server. A *timeline* is a log without gaps. It consists of *segments* of about a second, and of *bases*, which are
snapshots. *Stamps* in the segments relate the log to the time of day. `docs/backup-format.md` describes the objects.
The *spool* is a local queue of segments that await their upload. A *take-over* turns the standby into a new cluster.

Objects are created only if their name is free, and never changed. Several processes can therefore serve one archive
without an election: the loser of a name reads that object, and continues after it.

`process.py` runs the parts on threads, so that shipping never waits for the replay. `archive.py` names and reads the
objects, `envelope.py` compresses and encrypts them, and `places.py` stores them. `verifying.py` checks old objects, and
`merging.py` copies small segments into *packs*. `replay.py` is the only code that applies segments.

Each promise of `docs/backup.md` has one owner, which the process and all commands use:

    health.py       an archive that is reported as healthy can be restored
    plan.py         a restore gives what was asked for, or fails (`moments.py` finds a time of day)
    retention.py    only the archive's own retention deletes
    ownership.py    a live cluster keeps its archive

Not implemented: a take-over without a person. No process can tell a destroyed site from one that is only cut off.
"""
