"""Early acknowledgement: a plain put is answered when it is committed, before it is applied.

The response to a put without options contains only its revision, which is one more than that of the previous write. A
lease does not change the response, provided that it exists. The event loop can therefore compute the response while the
apply thread commits to LMDB, which takes tens of milliseconds.

    log     ... 17   18   19   20   21   22
              applied └── puts ──┘    └─ a txn: its result, and every later revision, is known only after it was applied
                      acknowledged

Clients cannot observe the difference, except that they wait less. A linearizable read waits until all puts that were
acknowledged before it are applied (ReadIndex). Serializable reads, watches and snapshots are queued behind the puts. The
length of this queue is limited by `raftkv.node.pacing`.

A lock keeps the state from changing while the event loop reads it. The apply thread releases the lock when it has no
job and during a commit (`allow_early_acks`), and acquires it before the next change (`go_on`). If the result of an
applied put differs from the response that was sent, the node stops.

`PutForecast` computes the responses. It uses the same check as the state machine (`will_succeed`), but changes nothing.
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
from raftkv.pb.fast_parse import has_origin
from raftkv.raft.types import Entry, EntryKind, NodeId
from raftkv.state.machine import AppliedBatch, StateMachine
from raftkv.state.machine.answers import Answer
from raftkv.state.machine.application import will_succeed
from raftkv.state.machine.origins import Origins
from raftkv.state.machine.plain_puts import PutResponses, SessionPuts, plain_puts
from raftkv.state.machine.records import Records
from raftkv.state.machine.sessions import Session

BACKLOG_BYTES_MAX: Final = 1 << 20
"""A forecast is begun only if the entries that wait for the apply thread have at most this size in total, because the
event loop must parse them all. A member that catches up can have many megabytes.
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
        """Responses that clients already have, by the sequence number of their batch, for `verify`."""
        self._acked_index = machine.applied_index
        """Index of the last entry examined for early responses. Once it is applied, `_acked` must be empty."""
        self._state_lock = threading.Lock()
        """Held while the apply thread might change the state. Also protects `_forecast` and `_acked`."""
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
            elif entry.kind is not EntryKind.COMMANDS or not has_origin(entry.data):
                # The entry changes the membership or advances the replicated clock, so the state machine must apply it
                # immediately.
                is_urgent = True
        batches = self._acknowledge() if has_ours else ()
        can_defer = not is_urgent and (not has_ours or self._acked_index >= entries[-1].index)
        return batches, can_defer

    def acknowledge(self) -> Sequence[AppliedBatch]:
        """Return the batches that can be answered early, now that the apply thread has begun a long operation."""
        self._drop_applied()
        if not any(entry.data.startswith(self._ours) for entry in self._unapplied):
            return ()
        return self._acknowledge()

    def _drop_applied(self) -> None:
        unapplied, applied_index = self._unapplied, self._machine.applied_index
        while unapplied and unapplied[0].index <= applied_index:
            self._unapplied_bytes -= len(unapplied.popleft().data)

    def _acknowledge(self) -> Sequence[AppliedBatch]:
        """Return the batches that can be answered early; none while another thread might change the state."""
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
            # Never lower the index: a new forecast might know fewer leases than the previous one, and then stop at a
            # put that was already acknowledged.
            self._acked_index = max(self._acked_index, self._forecast.index)
        finally:
            self._state_lock.release()
        return batches

    def _new_forecast(self) -> PutForecast:
        machine = self._machine
        return PutForecast(machine.records, machine.revision, wanted=self._wanted, leases=machine.known_leases)

    def has_acked(self, index: int) -> bool:
        """Whether the results of all entries up to this index are known, either applied or predicted."""
        return self._acked_index >= index

    def borrow(self) -> bool:
        """Try to lock the state for a short use on the event loop. If this succeeds, `give_back` must follow."""
        return self._state_lock.acquire(blocking=False)

    def give_back(self) -> None:
        self._state_lock.release()

    def state_changed(self) -> None:
        """Delete the predictions, which were computed from an older state. Call between `borrow` and `give_back`."""
        self._forecast = None

    # On the apply thread ----------------------------------------------------------------------------------------------

    def allow_early_acks(self) -> None:
        """From now on, the event loop may read the state, until the apply thread calls `go_on`."""
        self._state_lock.release()

    def go_on(self) -> None:
        """Acquire the lock for the apply thread, which is about to change the state."""
        self._state_lock.acquire()
        self._forecast = None

    def verify(self, applied: Sequence[AppliedBatch]) -> None:
        """Stop the node if the results of applied puts differ from the responses that clients already have."""
        for batch in applied:
            acked = self._acked.pop(batch.sequence, None)
            if acked is not None and acked != batch.answers:
                raise AssertionError(f"batch {batch.sequence} was acknowledged with {acked}, not {batch.answers}")
        if self._acked and self._machine.applied_index >= self._acked_index:
            raise AssertionError(f"batches {sorted(self._acked)} were acknowledged and never applied")


@dataclass(slots=True)
class _SessionForecast:
    """Predicts whether a write repeats an earlier one, from its session and the entries examined so far."""

    session: Session
    settled_below: int = 0
    sequences: set[int] = field(default_factory=set)

    def admit(self, puts: SessionPuts) -> bool:
        """Whether none of these puts can repeat an earlier write. If so, their sequence numbers are recorded."""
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
        """Whether prediction has stopped at an unpredictable entry, on which later results might depend."""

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
        """Predict the responses to one batch: empty if it was applied before, None if they cannot be predicted."""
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
