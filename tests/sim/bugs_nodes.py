"""Known bugs around the core: in the node, the log, the state machine and the data directory. Tier two must catch each
of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from raftkv.errors import TIMED_OUT, Outcome, Unavailable
from raftkv.node import recovery
from raftkv.node.compaction import LogRetention
from raftkv.node.node import Node
from raftkv.node.requests.proposals import PendingProposal, Proposals
from raftkv.node.requests.reads import Reads
from raftkv.node.requests.requests import Requests
from raftkv.node.saves import SaveQueue
from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine, application, snapshot, state_machine
from raftkv.state.machine.application import Application
from raftkv.state.machine.origins import Origins
from raftkv.state.machine.sessions import Session
from raftkv.storage import Wal, data_dir
from tests.sim.planting import Planter, bug, nothing
from tests.storage.faulty_files import FaultyFiles

FOR_EVER = 1 << 40


# The log and the disk


@bug(10, tier=2)
def save_is_acknowledged_before_it_is_synced(plant: Planter) -> None:
    plant(Wal, "sync", nothing)


@bug(13, tier=2)
def promise_leaves_before_its_save(plant: Planter) -> None:
    original = SaveQueue.save

    def save(self: SaveQueue, save: Any, messages: tuple[Any, ...]) -> None:
        self._transport.send(messages)
        original(self, save, ())

    plant(SaveQueue, "save", save)


@bug(55, tier=2, seed=38)
def failed_sync_is_ignored(plant: Planter) -> None:
    original = Wal._sync

    def sync(self: Wal) -> None:
        try:
            original(self)
        except OSError:
            self._durable = self._tail

    plant(Wal, "_sync", sync)


@bug(57, tier=2)
def names_of_new_segments_are_not_synced(plant: Planter) -> None:
    plant(FaultyFiles, "sync_dir", nothing)


@bug(15, seed=2, tier=2)
def runs_are_not_counted(plant: Planter) -> None:
    """Requests of a restarted node look like those of its previous run."""
    original = data_dir._next_run
    plant(data_dir, "_next_run", lambda found, random_bytes: replace(original(found, random_bytes), incarnation=1))


@bug(12, tier=2, seed=15, is_rare=True)
def state_ahead_of_its_log_is_not_noticed(plant: Planter) -> None:
    plant(recovery, "unapplied_entries", lambda machine, base, entries: entries)


# The state machine


@bug(48, seed=1, tier=2)
def applied_index_is_committed_apart_from_the_data(plant: Planter) -> None:
    """Every other commit leaves it out. A crash in between leaves data that is ahead of the index."""

    def commit(self: StateMachine) -> None:
        self._commits = getattr(self, "_commits", 0) + 1  # type: ignore[attr-defined]
        if self._commits % 2:  # type: ignore[attr-defined]
            state_machine.records.write_changed(self._store, self.records)
        self._measure_use(self._store)
        self._store.prepare_commit()

    plant(StateMachine, "_prepare_commit", commit)


@bug(49, tier=2, seed=2)
def apply_looks_at_the_clock(plant: Planter) -> None:
    original = Application._apply_command

    def apply(self: Application, store: Any, command: Any, *others: Any) -> Any:
        clock: Any = self._note_change.__self__._clock  # type: ignore[attr-defined]
        if command.HasField("put") and clock() % 1.0 < 0.1:
            late = type(command)()
            late.put.CopyFrom(command.put)
            late.put.value += b" late"
            command = late
        return original(self, store, command, *others)

    plant(Application, "_apply_command", apply)
    plant(Application, "_apply_plain_put", lambda self, store, command, *others: 0)
    plant(application, "plain_puts", nothing)


@bug(50, tier=2, seed=1)
def batch_that_is_proposed_again_takes_effect_again(plant: Planter) -> None:
    plant(Origins, "accept", lambda self, origin, incarnation, sequence, settled_below: True)


@bug(48, tier=2, seed=1)
def a_failed_commit_loses_the_entries_that_were_applied_inside_it(plant: Planter) -> None:
    """Only the entries of the commit itself are applied again, and the state then claims to have all."""
    original = StateMachine.take_back

    def take_back(self: StateMachine) -> None:
        applied = self.records.applied
        if self._lost_by is not None and self.committing_index is None:
            self._unflushed._entries.clear()
        original(self)
        self.records.applied = applied

    plant(StateMachine, "take_back", take_back)


@bug(48, tier=2, seed=8, is_rare=True)
def entries_that_were_applied_inside_a_commit_count_as_durable(plant: Planter) -> None:
    original = StateMachine._committed
    plant(StateMachine, "_committed", lambda self, index, began: original(self, self.applied_index, began))


@bug(51, tier=2, seed=1)
def snapshot_forgets_who_has_had_what_applied(plant: Planter) -> None:
    original = StateMachine.install

    def install(self: StateMachine, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        self.records.origins = Origins()

    plant(StateMachine, "install", install)


@bug(50, tier=2, seed=27)
def write_of_a_session_that_comes_again_takes_effect_again(plant: Planter) -> None:
    plant(Session, "is_new", lambda self, sequence: True)
    plant(Session, "are_new", lambda self, sequences, **_options: True)


@bug(51, tier=2, seed=1)
def snapshot_forgets_what_sessions_were_answered(plant: Planter) -> None:
    original = StateMachine.install

    def install(self: StateMachine, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        for session in self.records.sessions._sessions.values():
            session.answers.clear()

    plant(StateMachine, "install", install)


@bug(45, seed=3, tier=2)
def snapshot_is_announced_beyond_its_data(plant: Planter) -> None:
    def prepare(self: StateMachine) -> Any:
        store = self._store
        return snapshot.PreparedSnapshot(
            store.environment, store.reader(), self.records.cluster_id, self.records.applied
        )

    plant(StateMachine, "prepare_snapshot", prepare)


@bug(46, tier=2, seed=218, is_rare=True)
def log_starts_anew_before_the_snapshot_is_the_state(plant: Planter) -> None:
    plant(SaveQueue, "hold", nothing)
    plant(SaveQueue, "is_holding", property(lambda self: False))


@bug(46, tier=2, seed=27)
def log_is_compacted_to_what_is_not_committed(plant: Planter) -> None:
    original = LogRetention.compactable

    def compactable(self: LogRetention, durable_index: int) -> int:
        return original(self, FOR_EVER)

    plant(LogRetention, "compactable", compactable)


# Results for clients


@bug(29, tier=2, seed=1)
def reads_are_answered_from_what_is_there(plant: Planter) -> None:
    plant(Node, "read", Node.read_local)


@bug(30, seed=11, tier=2)
def confirmed_read_does_not_wait_for_its_entries(plant: Planter) -> None:
    def take_ready(self: Reads, applied_index: int) -> list[Any]:
        ready = [read for _, reads in self.confirmed for read in reads]
        self.confirmed = []
        return ready

    plant(Reads, "take_ready", take_ready)


@bug(52, tier=2, seed=1)
def answer_goes_to_whoever_waits_longest(plant: Planter) -> None:
    original = Proposals.resolve

    def resolve(self: Proposals, sequence: int, *results: Any) -> Any:
        return original(self, min(self._in_flight, default=sequence), *results)

    plant(Proposals, "resolve", resolve)


@bug(53, tier=2, seed=1)
def timeout_is_reported_as_a_failure(plant: Planter) -> None:
    def expire(_self: Requests, submission: Any) -> None:
        if not submission.future.done():
            submission.future.set_exception(Unavailable(TIMED_OUT, outcome=Outcome.NOT_APPLIED))

    plant(Requests, "_expire", expire)


@bug(50, tier=2, seed=1)
def batch_that_is_proposed_again_counts_as_another(plant: Planter) -> None:
    original = Proposals.unresolved

    def unresolved(self: Proposals) -> Sequence[PendingProposal]:
        again = []
        for batch in original(self):
            data = batch.payload.data + _sequence_field(self._next_sequence)
            self._next_sequence += 1
            again.append(replace(batch, payload=replace(batch.payload, data=data)))
        return again

    plant(Proposals, "unresolved", unresolved)


def _sequence_field(sequence: int) -> bytes:
    """Protobuf uses the last one of several values for a field."""
    return store_pb2.CommandBatch(sequence=sequence).SerializeToString()
