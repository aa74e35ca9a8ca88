"""Applies log entries to a state outside a running node: for restores, for backups, and for the data of stopped members."""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.raft.types import Entry
from raftkv.state.machine.state_machine import StateMachine

ENTRIES_AT_ONCE = 100
"""Maximum number of log entries to apply before checking whether the database must be committed."""


def replay_entries(machine: StateMachine, entries: Sequence[Entry], *, last_revision: int = 0) -> None:
    """Apply entries that follow the machine's last one, and commit whenever that is due.

    With `last_revision`, the replay ends as soon as the store has this revision, even in the middle of an entry. Such a
    state must not be continued with the same log.

    Raises:
        EntryError: an entry needs a newer version of raftkv, or has triggered a bug.
        CorruptionError, DiskFullError, StorageError
    """
    machine.stop_at(last_revision)
    step = 1 if last_revision else ENTRIES_AT_ONCE
    for start in range(0, len(entries), step):
        if 0 < last_revision <= machine.revision:
            return
        machine.apply(entries[start : start + step])
        machine.upkeep.before_job()
        if machine.commit_due():
            machine.commit()
