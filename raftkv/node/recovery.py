"""Creates the Raft core from the log and the state machine when a node starts, for example after a crash.

The log and the state are synced at different times, so they can disagree:

    log      base ├──────────────┤ last
    state             ▲ applied            usual: the remaining entries are applied again
    state                              ▲   the state is ahead: a quorum of other nodes committed the entries
    state   ▲                              the state is older than the log's start: an old copy was restored

If the state is ahead of the log, it contains the committed entries that the log lacks, so the log restarts after the
last applied entry, as after a snapshot. If the state is older than the log's start, entries are missing, and the node
refuses to start.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from raftkv.errors import CorruptionError
from raftkv.raft import Raft, RaftConfig
from raftkv.raft.ready import Save
from raftkv.raft.types import NO_NODE, Entry, HardState, SavedMark, SnapshotMeta
from raftkv.state.machine import StateMachine
from raftkv.storage import Recovered, Wal


def recover_raft(config: RaftConfig, wal: Wal, recovered: Recovered, machine: StateMachine, rng: random.Random) -> Raft:
    """Create the core. If the state is ahead of the log, the log durably restarts after the last applied entry.

    Raises:
        CorruptionError: entries are missing between the state and the beginning of the log.
    """
    base, entries, hard_state = recovered.base, recovered.entries, recovered.hard_state
    # The log is new, and nothing has been written to it yet.
    if base.index == 0 and not entries and not base.membership.voters:
        # If the node joins an existing cluster, its log is not empty, because it contains an entry with the node's
        # first membership.
        base = SnapshotMeta(0, 0, machine.membership)
        _start_log_anew(wal, base, hard_state)
    if unapplied_entries(machine, base, entries) is None:
        base = SnapshotMeta(machine.applied_index, machine.applied_term, machine.membership)
        hard_state = _raised(hard_state, base)
        entries = []
        _start_log_anew(wal, base, hard_state)
    return Raft(
        config,
        hard_state=hard_state,
        snapshot=base,
        entries=entries,
        applied_index=machine.applied_index,
        rng=rng,
    )


def start_in_term(wal_path: Path, term: int) -> None:
    """Create an empty log for a restored member. The members of one cluster may get different terms."""
    wal, found = Wal.open(wal_path)
    with closing(wal):
        _start_log_anew(wal, found.base, HardState(term, NO_NODE, 0))


def _start_log_anew(wal: Wal, base: SnapshotMeta, hard_state: HardState) -> None:
    mark = SavedMark(0, base.index, base.term, hard_state)
    wal.append([Save(mark, hard_state=hard_state, reset_to=base)])
    wal.sync()


def unapplied_entries(machine: StateMachine, base: SnapshotMeta, entries: Sequence[Entry]) -> Sequence[Entry] | None:
    """Return the log entries that remain to be applied; None if the last applied entry is missing or has another term.

    Raises:
        CorruptionError: the state is older than the start of the log.
    """
    applied = machine.applied_index
    if applied < base.index:
        raise CorruptionError(
            f"the log begins after index {base.index}, but the state machine has applied only {applied}: "
            "the state is older than the log. Put the matching one back, or start with an empty data directory as a new member"
        )
    position = applied - base.index
    if position and (position > len(entries) or entries[position - 1].term != machine.applied_term):
        return None
    return entries[position:]


def _raised(hard_state: HardState, base: SnapshotMeta) -> HardState:
    """Return a hard state whose term and commit index are at least those of `base`. The vote is kept unless the term
    rises, because it might have been sent already.
    """
    if base.term > hard_state.term:
        return HardState(base.term, NO_NODE, base.index)
    return HardState(hard_state.term, hard_state.vote, max(hard_state.commit_index, base.index))
