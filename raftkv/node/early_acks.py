"""Early acknowledgement of puts: a plain put is answered when it is committed, before it is applied.

The response to a put without options contains only the put's revision, which follows from its position in the log: it
is one more than the revision of the previous write. A lease does not change the response to a put, provided that the
lease exists. The event loop can therefore compute the response while the state machine's thread is busy committing to
LMDB, which takes tens of milliseconds.

    log     ... 17   18   19   20   21   22
              applied └── puts ──┘    └─ a txn: its result, and every later revision, is known only after it was applied
                      acknowledged

Clients cannot observe the difference, except that they wait less. Before a node answers a linearizable read, it applies
all puts that were acknowledged before the read began (ReadIndex). Serializable reads, watches and snapshots are queued
behind the put on the state machine's thread. Because all of these wait for the acknowledged puts, a state machine
that has fallen behind must catch up before more puts are acknowledged early (`BACKLOG_BYTES_MAX`).

The lock of `EarlyAcks` ensures that the state does not change while the event loop reads it. The state machine's thread
releases the lock of `EarlyAcks` whenever it has no job, and during a commit (`allow_early_acks`). Before the state
machine's thread changes the state, it must acquire this lock again (`go_on`). When a put is applied, its result is
compared with the response that the client already has. If the result of an applied put differs from the response that
was sent to the client, the node stops.

`PutForecast` computes the responses. It uses the same check as the state machine (`will_succeed`), but never changes the
state.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Container, Reversible, Sequence
from dataclasses import dataclass, field
from itertools import starmap
from typing import Final

from raftkv.node.requests.proposals import batch_head
from raftkv.pb import store_pb2
from raftkv.raft.types import Entry, EntryKind, NodeId
from raftkv.state.machine import AppliedBatch, StateMachine
from raftkv.state.machine.answers import Answer
from raftkv.state.machine.application import will_succeed
from raftkv.state.machine.origins import Origins
from raftkv.state.machine.plain_puts import PutResponses, SessionPuts, plain_puts
from raftkv.state.machine.records import Records
from raftkv.state.machine.sessions import Session

ORIGIN_TAG: Final = b"\x08"
"""First byte of every serialized batch of commands that clients have sent."""
BACKLOG_BYTES_MAX: Final = 1 << 20
"""Early acknowledgements begin only if the entries that wait for the apply thread have at most this size in total. Once
begun, they continue until the thread's pause or commit ends. Without this limit, writers could add more puts during
each commit than the thread applies before the next one, and reads would wait for seconds.
"""

_parse_batch = store_pb2.CommandBatch.FromString


class EarlyAcks:
    """Acknowledges puts early. The event loop calls `committed` and `acknowledge`, and the apply thread calls all other
    methods.

    Args:
        machine: the state machine, which is read only while it does not change.
        wanted: origin and incarnation of the batches that contain commands of this node's clients.
    """

    def __init__(self, machine: StateMachine, *, wanted: tuple[NodeId, int]) -> None:
        self._machine = machine
        self._wanted = wanted
        self._ours = batch_head(wanted)
        self._unapplied: deque[Entry] = deque()
        """Committed entries that might still wait for the apply thread."""
        self._unapplied_bytes = 0
        self._forecast: PutForecast | None = None
        self._acked: dict[int, Sequence[Answer]] = {}
        """Maps the sequence number of a batch of puts to the responses that clients received before the batch was
        applied. After the batch is applied, its results are compared with these responses.
        """
        self._acked_index = machine.applied_index
        """Index of the last committed entry that was examined for early responses. An early response is sent before the
        entry is applied. When a batch is applied, its early responses are checked and removed from `_acked`. `_acked`
        must therefore be empty when all entries up to `_acked_index` are applied.
        """
        self._state_lock = threading.Lock()
        """While the apply thread might change the state, it holds this lock, so that the event loop cannot read the
        state. The lock also protects `_forecast` and `_acked`.
        """
        self._state_lock.acquire()

    # On the loop ------------------------------------------------------------------------------------------------------

    def committed(self, entries: Sequence[Entry]) -> tuple[Sequence[AppliedBatch], bool]:
        """Add committed entries.

        Returns:
            The batches whose responses are already known and can be sent to the clients now, and whether it is harmless
            to apply the entries later, because no client of this node waits for their results.
        """
        self._drop_applied()
        has_ours = is_urgent = False
        for entry in entries:
            self._unapplied.append(entry)
            self._unapplied_bytes += len(entry.data)
            if entry.data.startswith(self._ours):
                has_ours = True
            elif entry.kind is not EntryKind.COMMANDS or not entry.data.startswith(ORIGIN_TAG):
                # The entry changes the membership or advances the replicated clock, so the state machine must apply it
                # immediately.
                is_urgent = True
        batches = self._acknowledge() if has_ours else ()
        can_defer = not is_urgent and (not has_ours or self._acked_index >= entries[-1].index)
        return batches, can_defer

    def acknowledge(self) -> Sequence[AppliedBatch]:
        """Return the batches that can be answered before they are applied, because the apply thread has begun a long
        operation.
        """
        self._drop_applied()
        if not any(entry.data.startswith(self._ours) for entry in self._unapplied):
            return ()
        return self._acknowledge()

    def _drop_applied(self) -> None:
        unapplied, applied_index = self._unapplied, self._machine.applied_index
        while unapplied and unapplied[0].index <= applied_index:
            self._unapplied_bytes -= len(unapplied.popleft().data)

    def _acknowledge(self) -> Sequence[AppliedBatch]:
        """Return the batches that can be answered before they are applied. While another thread might change the state,
        no batch can be answered early.
        """
        if not self._state_lock.acquire(blocking=False):
            return ()
        try:
            if self._forecast is None:
                if self._unapplied_bytes > BACKLOG_BYTES_MAX:
                    return ()
                self._forecast = self._new_forecast()
            batches = self._forecast.responses(self._unapplied)
            for batch in batches:
                self._acked[batch.sequence] = batch.answers
            # A later forecast can know fewer leases, and then ends before puts that are already acknowledged.
            self._acked_index = max(self._acked_index, self._forecast.index)
        finally:
            self._state_lock.release()
        return batches

    def _new_forecast(self) -> PutForecast:
        machine = self._machine
        return PutForecast(machine.records, machine.revision, wanted=self._wanted, leases=machine.known_leases)

    def has_acked(self, index: int) -> bool:
        """Whether the results of all entries up to this index are known. The result of an entry is known after the
        entry is applied. The result of a simple put can be computed earlier, after the put is committed.
        """
        return self._acked_index >= index

    def borrow(self) -> bool:
        """Try to lock the state, so that the event loop can read it for a short time. Returns False if the apply thread
        might be changing the state. If this method has returned True, the caller must call `give_back` when it has
        finished reading the state.
        """
        return self._state_lock.acquire(blocking=False)

    def give_back(self) -> None:
        self._state_lock.release()

    def state_changed(self) -> None:
        """Delete the predicted responses, because they were computed from an older state. The caller must have called
        `borrow`, and must call `give_back` later.
        """
        self._forecast = None

    # On the apply thread ----------------------------------------------------------------------------------------------

    def allow_early_acks(self) -> None:
        """From now on, the event loop may read the state, until the apply thread calls `go_on`."""
        self._state_lock.release()

    def go_on(self) -> None:
        """Acquire the state's lock for the apply thread, which is about to change the state. While the apply thread
        holds this lock, the event loop cannot read the state.
        """
        self._state_lock.acquire()
        self._forecast = None

    def verify(self, applied: Sequence[AppliedBatch]) -> None:
        """Compare the results of applied puts with the responses that clients already have, and stop the node if they
        differ.
        """
        for batch in applied:
            acked = self._acked.pop(batch.sequence, None)
            if acked is not None and acked != batch.answers:
                raise AssertionError(f"batch {batch.sequence} was acknowledged with {acked}, not {batch.answers}")
        if self._acked and self._machine.applied_index >= self._acked_index:
            raise AssertionError(f"batches {sorted(self._acked)} were acknowledged and never applied")


@dataclass(slots=True)
class _SessionForecast:
    """Predicts whether a client's write repeats an earlier one, based on the session and the log entries that were
    examined so far.
    """

    session: Session
    settled_below: int = 0
    sequences: set[int] = field(default_factory=set)

    def admit(self, puts: SessionPuts) -> bool:
        """Whether all of these puts will be applied; False if one of them might repeat an earlier write. The sequence
        numbers of accepted puts are recorded, so that a later repetition is recognized.
        """
        if min(puts.sequences) < self.settled_below or not self.sequences.isdisjoint(puts.sequences):
            return False
        if not self.session.are_new(puts.sequences, others=len(self.sequences)):
            return False
        self.settled_below = max(self.settled_below, puts.settled_below)
        self.sequences.update(puts.sequences)
        return True


class PutForecast:
    """Predicts the responses to committed puts from the current state. The prediction is valid until the state changes.

    Args:
        records: the records of the state machine, which are never changed here.
        revision: the store's current revision.
        wanted: origin and incarnation of the batches whose responses are returned.
        leases: IDs of the leases that certainly exist. If the lease of a put is not in this set, the response to the
            put cannot be predicted.
    """

    def __init__(
        self, records: Records, revision: int, *, wanted: tuple[NodeId, int], leases: Container[int] = ()
    ) -> None:
        self._records = records
        self._revision = revision
        self._leases = leases
        self._ours = batch_head(wanted)
        self.index = records.applied.index
        """Entries up to this index are already applied, or their results were predicted."""
        self._origins: dict[int, Origins] = {}
        self._sessions: dict[int, _SessionForecast] = {}
        self._is_blocked = False
        """Whether one of the entries has a result that cannot be predicted. The results of all later entries are then
        unknown, too, because they might depend on that entry.
        """

    def responses(self, entries: Reversible[Entry]) -> list[AppliedBatch]:
        """Return the responses that have become known since the last call, but only for batches of this node's clients.

        Args:
            entries: committed entries in order. Entries that an earlier call has already processed are skipped.
        """
        if self._is_blocked:
            return []
        new: list[Entry] = []
        # Read backwards, because thousands of earlier entries might still wait for the apply thread.
        for entry in reversed(entries):
            if entry.index <= self.index:
                break
            new.append(entry)
        known: list[AppliedBatch] = []
        for entry in reversed(new):
            # If entries are missing between two calls, a snapshot that contains them will be installed before this
            # entry is applied.
            is_next = entry.index == self.index + 1
            if is_next and entry.kind is EntryKind.COMMANDS:
                batch = _parse_batch(entry.data)
                answers = self._responses_to(batch, entry.data)
                if answers is None:
                    self._is_blocked = True
                    break
                if answers and entry.data.startswith(self._ours):
                    known.append(AppliedBatch(batch.sequence, answers))
            elif not is_next or entry.kind is not EntryKind.NOOP:
                self._is_blocked = True
                break
            self.index = entry.index
        return known

    def _responses_to(self, batch: store_pb2.CommandBatch, data: bytes) -> Sequence[Answer] | None:
        """Predict the responses to the commands of one batch. If the batch was already applied before, the list is
        empty. If the responses cannot be predicted, the result is None.
        """
        if not self._admits(batch):
            return []
        puts = plain_puts(batch, data)
        if puts is None or not will_succeed(puts, batch, self._records, self._leases.__contains__):
            return None
        if not all(starmap(self._admits_puts, puts.sessions.items())):
            return None
        first = self._revision + 1
        self._revision += len(puts.keys)
        return PutResponses(range(first, self._revision + 1))

    def _admits(self, batch: store_pb2.CommandBatch) -> bool:
        """Whether the state machine will apply this batch, because it does not repeat an earlier one."""
        if not (origin := batch.origin):
            return True
        origins = self._origins.get(origin)
        if origins is None:
            origins = self._origins[origin] = self._records.origins.copy_of(origin)
        return origins.admit(origin, batch.incarnation, batch.sequence, batch.settled_below)

    def _admits_puts(self, session_id: int, puts: SessionPuts) -> bool:
        """Whether the puts of an existing session repeat none of the puts that were predicted before."""
        known = self._sessions.get(session_id)
        if known is None:
            session = self._records.sessions.find(session_id)
            assert session is not None, f"puts of the unknown session {session_id}"
            known = self._sessions[session_id] = _SessionForecast(session)
        return known.admit(puts)
