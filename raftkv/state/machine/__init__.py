"""The replicated state machine. It applies log entries in order, and answers reads.

       committed entries                 reads (ReadIndex has already waited for their index)
              │                                        │
              ▼                                        ▼
    apply ─► parse proposal ─► seen before? ─► mvcc ──► one open LMDB write transaction ──► responses
                       (origins, sessions)             │
                                                       │  commit, about once a second, together with counters, applied
                                                       ▼  index, member table, origins and sessions
                                              state/data.mdb ──► snapshot file (sealed) ──► another node: install

A crash loses the changes since the last LMDB commit, but not their log entries. After a restart, the node applies the
log entries since the last LMDB commit again. A node applies an entry as soon as a quorum has stored it, even if the
node's own log has not saved it yet.

The state machine keeps the log entries since the last LMDB commit in memory. If LMDB cannot finish a transaction
because its map or the disk is full, the node returns to the state of the last commit, and applies the later log entries
again. A full map only delays the caller. A full disk raises DiskFullError.

The same log entries always have the same result, because no code here uses a clock, random numbers or the order of a
set. Nodes with the same applied index have the same state, which they check with `prepare_hash`.

    state_machine  StateMachine                        origins      deduplication of proposals
    application    applies one entry                   records      the state machine's own records in LMDB
    answers        applies one command                 unflushed    entries since the last LMDB commit
    sessions       deduplication of clients' writes    config       Bootstrap, StoreLimits
    users          users, roles, tokens                read_authorizer   checks permissions of reads
    snapshot       files with a checksum (seal)        members      the member table
    export         a sealed file for a client          alarms       alarms of members
    rules          how entries of earlier cluster versions are applied
    restoring      a new cluster from a saved snapshot
    upkeep         schedules all deferred work         compaction_pace  how much compaction is due
    short_reads    reads of single keys                plain_puts   proposals that contain only puts
    compound       increments, and txns with a lease
    settings       settings that all members share     successors   new IDs of members that have lost their data
    promised_votes  IDs of learners that were requested as voters
    small_work     entries the event loop may apply    write_cost   estimates the time of a write
    slow_writes    logs writes that took long          backlog      early results of lease renewals
    job_claims     hands out jobs of queues            jumps        raises the revision after a restore
    replay         applies entries outside a node      skipping     entries that no member can apply
    etcd_snapshot  converts a snapshot of etcd         bbolt_file   reads etcd's database file

Limits: the state contains a small record for every member that ever existed (`origins`). A snapshot always contains the
whole state, and not only the changes since the previous snapshot.
"""

from raftkv.state.machine.alarms import Alarm, Alarms
from raftkv.state.machine.answers import Answer, AppliedProposal
from raftkv.state.machine.config import Bootstrap, StoreLimits
from raftkv.state.machine.members import MemberTable
from raftkv.state.machine.snapshot import PreparedSnapshot, Seal, read_seal, verify_snapshot
from raftkv.state.machine.state_machine import Postponed, StateMachine

__all__ = [
    "Alarm",
    "Alarms",
    "Answer",
    "AppliedProposal",
    "Bootstrap",
    "MemberTable",
    "Postponed",
    "PreparedSnapshot",
    "Seal",
    "StateMachine",
    "StoreLimits",
    "read_seal",
    "verify_snapshot",
]
