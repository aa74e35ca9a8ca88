"""Client sessions, which store the results of writes, so that a repeated write is applied only once.

A client opens a session through the log, and numbers its writes. If it gets no response, it sends the same write again,
to any node, and the state machine returns the stored result. Each write also carries the lowest number that the client
might still repeat (`settled_below`). Results with lower numbers are deleted.

Sessions are part of the replicated state and of snapshots, and expire by the replicated clock (`raftkv.state.lease`). A
client that exits leaves its last results behind, so two limits keep all sessions small enough for the smallest member:

    too much memory in    what is deleted, least recently used first   a repeated write then gets
    large results         the large results of a session               "the write was made"
    everything else       the whole session                            `SessionExpired`

In neither case is it applied again. After `SessionExpired`, a client opens a new session only for writes that it knows
were not applied.

Source: Raft dissertation §6.3.
"""

from __future__ import annotations

import hashlib
import sys
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush, heapreplace
from itertools import takewhile
from typing import Final, TypeVar

from google.protobuf.message import DecodeError

from raftkv import wire
from raftkv.errors import (
    ANSWER_NOT_KEPT,
    SESSION_FULL,
    SESSION_SETTLED,
    SESSION_SHARED,
    TOO_MANY_SESSIONS,
    CorruptionError,
    FailedPrecondition,
    Outcome,
    RequestError,
    ResourceExhausted,
)
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.encode_responses import session_answer_head
from raftkv.state.machine.answers import Answer
from raftkv.state.machine.plain_puts import PlainPuts
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.state.replicated_limits import (
    ALL_ANSWER_BYTES_MAX,
    ANSWER_BYTES_MAX,
    ANSWERS_MAX,
    FEW_RESULTS,
    FREED_SHARE,
    KEPT_ANSWER_BYTES_MAX,
    LARGE_ANSWERS_BYTES_MAX,
    RESULT_BYTES,
    SESSION_BYTES,
    SESSION_TTL_MS,
    SESSIONS_BYTES_MAX,
    SESSIONS_MAX,
    SMALL_ANSWER_BYTES_MAX,
    UNUSED_SESSIONS_KEPT,
)

T = TypeVar("T")

SPARSE_BYTES: Final = 160
"""A dict keeps its size when items are removed. It is copied when it has more than this for each item, and two more."""


@dataclass(slots=True)
class Session:
    """One session. Invariant: `answers` contains only sequence numbers that are not below `settled_below`.

    `user` is the name of the user who opened the session; empty if the client had not logged in.
    """

    used_at_ms: int
    settled_below: int = 1
    answers: dict[int, tuple[int, int | bytes]] = field(default_factory=dict)
    """The stored results by sequence number. Each is a pair of the command's checksum and the result: the revision for
    a put without `prev_kv`, otherwise an encoded `Answer`.
    """
    answer_bytes: int = 0
    user: str = ""
    large_bytes: int = 0
    """The part of `answer_bytes` that is in large results."""
    used_at_index: int = 0
    """The log entry of the last use. The clock advances too rarely to order sessions."""

    @property
    def small_bytes(self) -> int:
        """The memory with which the session counts, without its large results."""
        return SESSION_BYTES + RESULT_BYTES * len(self.answers) + self.answer_bytes - self.large_bytes

    @property
    def was_written_in(self) -> bool:
        return bool(self.answers) or self.settled_below > 1

    def settle(self, below: int) -> None:
        """Delete the results with a sequence number below `below`, which the client no longer needs."""
        if below <= self.settled_below:
            return
        numbers: Iterable[int] = range(self.settled_below, below)
        if len(self.answers) < below - self.settled_below:
            numbers = [sequence for sequence in self.answers if sequence < below]
        self.settled_below = below
        for sequence in numbers:
            _, answer = self.answers.pop(sequence, (0, 0))
            if isinstance(answer, bytes):
                self.answer_bytes -= len(answer)
                if len(answer) > SMALL_ANSWER_BYTES_MAX:
                    self.large_bytes -= len(answer)
        self.answers = _shrunk(self.answers)

    def drop_large(self) -> None:
        """For each large result, only store that the write was applied."""
        for sequence, (check, answer) in self.answers.items():
            if isinstance(answer, bytes) and len(answer) > SMALL_ANSWER_BYTES_MAX:
                self.answers[sequence] = (check, _NOT_KEPT)
                self.answer_bytes += len(_NOT_KEPT) - len(answer)
        self.large_bytes = 0

    def is_new(self, sequence: int) -> bool:
        """Return whether the write with this number must be applied now. If not, `answer_again` has the response."""
        return sequence >= self.settled_below and sequence not in self.answers and self._has_room_for(1)

    def are_new(self, sequences: Sequence[int]) -> bool:
        """Return whether `is_new` would accept all these writes in turn."""
        return (
            min(sequences) >= self.settled_below
            and len(set(sequences)) == len(sequences)
            and self.answers.keys().isdisjoint(sequences)
            and self._has_room_for(len(sequences))
        )

    def _has_room_for(self, count: int) -> bool:
        return len(self.answers) + count <= ANSWERS_MAX and self.answer_bytes < ANSWER_BYTES_MAX

    def answer_again(self, command: store_pb2.Command) -> Answer:
        """Return the response to a write that `is_new` has rejected: the stored result, or an error about the session.
        With such an error, this request was not applied.
        """
        if (known := self.answers.get(command.sequence)) is not None:
            return _decoded(known[1]) if known[0] == _checksum_of(command) else FailedPrecondition(SESSION_SHARED)
        if command.sequence < self.settled_below:
            return FailedPrecondition(SESSION_SETTLED)
        return ResourceExhausted(SESSION_FULL)

    def keep(self, command: store_pb2.Command, answer: Answer, *, room: int) -> None:
        """Store the result of a write. If it needs more than `room` bytes, only store that the write was applied."""
        kept = _encoded(command, answer)
        if isinstance(kept, bytes) and len(kept) > min(room, KEPT_ANSWER_BYTES_MAX):
            kept = _NOT_KEPT
        self._keep(command.sequence, _checksum_of(command), kept)

    def _keep(self, sequence: int, check: int, answer: int | bytes) -> None:
        self.answers[sequence] = (check, answer)
        if isinstance(answer, bytes):
            self.answer_bytes += len(answer)
            if len(answer) > SMALL_ANSWER_BYTES_MAX:
                self.large_bytes += len(answer)

    def encode(self) -> bytes:
        """Encode the session. Equal sessions have the same encoding on every node."""
        record = store_pb2.SessionRecord(used_at_ms=self.used_at_ms, settled_below=self.settled_below)
        results: list[bytes] = []  # They are joined by hand, because protobuf would copy them three times.
        for sequence in sorted(self.answers):
            check, answer = self.answers[sequence]
            record.sequences.append(sequence)
            record.checks.append(check)
            if isinstance(answer, int):
                record.revisions.append(answer)
            else:
                record.revisions.append(0)
                results += (session_answer_head(len(answer)), answer)
        later_fields = store_pb2.SessionRecord(user=self.user, used_at_index=self.used_at_index)
        return b"".join((record.SerializeToString(), *results, later_fields.SerializeToString()))

    @staticmethod
    def decode(data: bytes) -> Session:
        """Raises CorruptionError if `data` is not an encoded session."""
        try:
            record = store_pb2.SessionRecord.FromString(data)
            session = Session(record.used_at_ms, record.settled_below, user=sys.intern(record.user))
            session.used_at_index = record.used_at_index
            answers = iter(record.answers)
            for sequence, check, revision in zip(record.sequences, record.checks, record.revisions, strict=True):
                session._keep(sequence, check, revision or next(answers))
        except (DecodeError, ValueError, StopIteration) as error:
            raise CorruptionError(f"the record of a session is damaged: {error}") from error
        return session


_NOT_KEPT: Final = store_pb2.Answer(
    failure=wire.encode_error(ResourceExhausted(ANSWER_NOT_KEPT, outcome=Outcome.UNKNOWN))
).SerializeToString(deterministic=True)


class Sessions:
    """All client sessions of the cluster.

    Because time is replicated, a session expires at the same log entry on every node. Expired sessions are deleted in
    small steps, because very many can expire together.

    Args:
        cluster_id: ID of the cluster. Session IDs depend on it, so that sessions of other clusters are unknown here.
        opened: number of sessions that were ever opened.
        sessions: the existing sessions, by ID.

    Attributes:
        entry_index: the index of the log entry that is being applied; 0 if it has the rules below cluster version 14
            (`rules`).
        result_count: number of stored results. Code that adds to `Session.answers` itself must raise it.
    """

    def __init__(self, cluster_id: int, opened: int = 0, sessions: Mapping[int, Session] | None = None) -> None:
        self._cluster_id = cluster_id
        self.opened = opened
        self._sessions = dict(sessions or {})
        self._count = len(self._sessions)
        """Number of sessions that have not expired."""
        self._by_use: dict[int, dict[int, Session]] = {}
        """The sessions that have not expired, grouped by the time of their last use, with the earliest time first."""
        for session_id, session in sorted(self._sessions.items(), key=lambda one: one[1].used_at_ms):
            self._by_use.setdefault(session.used_at_ms, {})[session_id] = session
        self._expired_at_ms = -1
        """Sessions that were last used at or before this time have expired."""
        self._expired: list[dict[int, Session]] = []
        """Sessions that have expired, but are not deleted yet."""
        self._changed: set[int] = set()
        self.entry_index = self.result_count = self._answer_bytes = self._large_bytes = 0
        for session in self._sessions.values():
            self._add_sizes(session, 1)
        self._idle = sorted((one.used_at_ms, id_) for id_, one in self._sessions.items() if not one.was_written_in)
        """Below cluster version 14, a heap of (time of last use, ID) for all sessions that were never used for a write.
        Entries can be outdated.
        """

    def __len__(self) -> int:
        return self._count

    def open(self, now_ms: int, *, user: str = "", salt: int = 0) -> int | RequestError:
        """Open a session for a client, and return the session's ID, which is unique in this cluster.

        Args:
            now_ms: current time of the replicated clock.
            user: name of the session's owner; empty without a login.
            salt: a random number, so that a diverged copy of this cluster does not issue the same ID.
        """
        if not self.entry_index and self._count >= SESSIONS_MAX and not self._forget_idle():
            return ResourceExhausted(TOO_MANY_SESSIONS)
        self.opened += 1
        name = f"{self._cluster_id:x}/{self.opened}".encode() + (b"/%x" % salt if salt else b"")
        session_id = int.from_bytes(hashlib.sha256(name).digest()[:7], "big") or 1
        session = self._sessions[session_id] = Session(now_ms, user=sys.intern(user), used_at_index=self.entry_index)
        self._by_use.setdefault(now_ms, {})[session_id] = session
        self._count += 1
        self._changed.add(session_id)
        if not self.entry_index:
            self._add_idle(session_id, now_ms)
        return session_id

    def find(self, session_id: int) -> Session | None:
        """Return a session without recording a use; None if the session does not exist or has expired."""
        session = self._sessions.get(session_id)
        return None if session is None or session.used_at_ms <= self._expired_at_ms else session

    def used(self, session_id: int, now_ms: int) -> Session | None:
        """Return a session, and record its use; None if the session does not exist or has expired."""
        session = self._sessions.get(session_id)
        if session is None or session.used_at_ms <= self._expired_at_ms:
            return None
        self._changed.add(session_id)
        session.used_at_index = self.entry_index
        if session.used_at_ms != now_ms:
            self._remove_from_by_use(session_id, session)
            session.used_at_ms = now_ms
            self._by_use.setdefault(now_ms, {})[session_id] = session
        return session

    def settle(self, session: Session, below: int) -> None:
        """See `Session.settle`."""
        if below <= session.settled_below:
            return
        count, answer_bytes, large_bytes = len(session.answers), session.answer_bytes, session.large_bytes
        session.settle(below)
        self.result_count -= count - len(session.answers)
        self._answer_bytes -= answer_bytes - session.answer_bytes
        self._large_bytes -= large_bytes - session.large_bytes

    def keep(self, session: Session, command: store_pb2.Command, answer: Answer) -> None:
        """Store the result of a write in its session. The large results of other sessions can be deleted at once,
        because one log entry can have more of them than fit.
        """
        room = KEPT_ANSWER_BYTES_MAX if self.entry_index else ALL_ANSWER_BYTES_MAX - self._answer_bytes
        answer_bytes, large_bytes = session.answer_bytes, session.large_bytes
        session.keep(command, answer, room=room)
        self.result_count += 1
        self._answer_bytes += session.answer_bytes - answer_bytes
        self._large_bytes += session.large_bytes - large_bytes
        if self._large_bytes > LARGE_ANSWERS_BYTES_MAX and self.entry_index:
            self._drop_large_results(spared=session)

    def keep_puts(self, puts: PlainPuts, revisions: range, now_ms: int) -> None:
        """Store the revisions of puts without options (`plain_puts`) in their sessions, which must exist."""
        answers = list(zip(map(checksum_of_put, puts.keys, puts.values), revisions, strict=True))
        for session_id, numbered in puts.sessions.items():
            session = self.used(session_id, now_ms)
            assert session is not None, f"puts of the unknown session {session_id}"
            session.answers.update(zip(numbered.sequences, map(answers.__getitem__, numbered.positions), strict=True))
            self.result_count += len(numbered.sequences)
            self.settle(session, numbered.settled_below)

    def end_entry(self) -> None:
        """Enforce the limits of all sessions. Between two entries, it does not matter on which path puts were applied."""
        if not self.entry_index:
            return
        if self._large_bytes > LARGE_ANSWERS_BYTES_MAX:  # Only after entries of lower cluster versions.
            self._drop_large_results(spared=None)
        if self._small_bytes() > SESSIONS_BYTES_MAX:
            self._delete_oldest()

    def _small_bytes(self) -> int:
        return SESSION_BYTES * self._count + RESULT_BYTES * self.result_count + self._answer_bytes - self._large_bytes

    def _add_sizes(self, session: Session, sign: int) -> None:
        self.result_count += sign * len(session.answers)
        self._answer_bytes += sign * session.answer_bytes
        self._large_bytes += sign * session.large_bytes

    def _oldest_first(self, *, only_large: bool = False) -> list[int]:
        """Return the IDs of the sessions that have not expired, in an order that is the same on every member."""
        uses = sorted(
            (session.used_at_ms, session.used_at_index, session_id)
            for sessions in self._by_use.values()
            for session_id, session in sessions.items()
            if session.large_bytes or not only_large
        )
        return [session_id for _, _, session_id in uses]

    def _drop_large_results(self, *, spared: Session | None) -> None:
        for session_id in self._oldest_first(only_large=True):
            if self._large_bytes <= _after_freeing(LARGE_ANSWERS_BYTES_MAX):
                return
            session = self._sessions[session_id]
            if session is not spared:
                self._add_sizes(session, -1)
                session.drop_large()
                self._add_sizes(session, 1)
                self._changed.add(session_id)

    def _delete_oldest(self) -> None:
        oldest = self._oldest_first()
        for session_id in self._surplus(oldest) + oldest:
            if self._small_bytes() <= _after_freeing(SESSIONS_BYTES_MAX):
                return
            if session_id in self._sessions:
                self._delete(session_id)

    def _surplus(self, oldest: list[int]) -> list[int]:
        """Return the sessions that go before older ones, because a few clients could otherwise displace all others."""
        unused = [session_id for session_id in oldest if not self._sessions[session_id].was_written_in]
        crowded = [session_id for session_id in oldest if len(self._sessions[session_id].answers) > FEW_RESULTS]
        kept_bytes = 0
        while crowded and kept_bytes < SESSIONS_BYTES_MAX // 2:
            kept_bytes += self._sessions[crowded.pop()].small_bytes
        return unused[:-UNUSED_SESSIONS_KEPT] + crowded

    def _delete(self, session_id: int) -> None:
        session = self._sessions.pop(session_id)
        self._remove_from_by_use(session_id, session)
        self._count -= 1
        self._add_sizes(session, -1)
        self._changed.add(session_id)

    def expire(self, now_ms: int) -> None:
        """Mark all sessions as expired whose last use was at least `SESSION_TTL_MS` ago."""
        self._expired_at_ms = now_ms - SESSION_TTL_MS
        expired = list(takewhile(lambda used_at_ms: used_at_ms <= self._expired_at_ms, self._by_use))
        for used_at_ms in expired:
            sessions = self._by_use.pop(used_at_ms)
            self._count -= len(sessions)
            for session in sessions.values():
                self._add_sizes(session, -1)
            self._expired.append(sessions)

    @property
    def changed_count(self) -> int:
        """Number of sessions that have changed since `take_changed`. Deletions of expired sessions do not count."""
        return len(self._changed)

    @property
    def has_expired(self) -> bool:
        """Whether there are expired sessions that must still be deleted."""
        return bool(self._expired)

    def take_expired(self, count: int) -> list[int]:
        """Remove up to `count` expired sessions, and return their IDs."""
        removed: list[int] = []
        while self._expired and len(removed) < count:
            sessions = self._expired[-1]
            while sessions and len(removed) < count:
                session_id, _ = sessions.popitem()
                del self._sessions[session_id]
                self._changed.discard(session_id)
                removed.append(session_id)
            if not sessions:
                self._expired.pop()
        return removed

    def _remove_from_by_use(self, session_id: int, session: Session) -> None:
        sessions = self._by_use[session.used_at_ms]
        del sessions[session_id]
        if sessions:
            self._by_use[session.used_at_ms] = _shrunk(sessions)
        else:
            del self._by_use[session.used_at_ms]

    def _add_idle(self, session_id: int, now_ms: int) -> None:
        heappush(self._idle, (now_ms, session_id))
        # Each new session removes or updates up to two outdated entries of the heap, so that the heap stays small.
        for _ in range(2):
            if self._first_idle() is not None:
                break

    def _forget_idle(self) -> bool:
        """Delete the least recently used session that was never used for a write. The smallest ID breaks a tie. Returns
        False if there is no such session.
        """
        while self._idle:
            if (session_id := self._first_idle()) is not None:
                heappop(self._idle)
                self._delete(session_id)
                return True
        return False

    def _first_idle(self) -> int | None:
        """Return the ID of the first session in `_idle`. If that entry is outdated, update or remove it, and return
        None.
        """
        used_at_ms, session_id = self._idle[0]
        session = self.find(session_id)
        if session is None or session.was_written_in:
            heappop(self._idle)
            return None
        if session.used_at_ms != used_at_ms:
            heapreplace(self._idle, (session.used_at_ms, session_id))
            return None
        return session_id

    def take_changed(self) -> list[tuple[int, Session | None]]:
        """Return the sessions that have changed since the last call, in order of IDs; None for a removed one."""
        gone = self.take_expired(len(self._sessions))
        changed = sorted(self._changed.union(gone))
        self._changed.clear()
        return [(session_id, self._sessions.get(session_id)) for session_id in changed]


def _after_freeing(limit_bytes: int) -> int:
    return limit_bytes - limit_bytes // FREED_SHARE


def _shrunk(items: dict[int, T]) -> dict[int, T]:
    return dict(items) if items.__sizeof__() > SPARSE_BYTES * (len(items) + 2) else items


def checksum_of_put(key: bytes, value: bytes) -> int:
    """Return the checksum of a put, given its key and value: the same result as `_checksum_of`."""
    return zlib.crc32(value, zlib.crc32(key))


def _checksum_of(command: store_pb2.Command) -> int:
    """Return the checksum of a command. It detects that two clients share a session, and use the same sequence number
    for different commands.
    """
    if command.HasField("put"):
        return checksum_of_put(command.put.key, command.put.value)
    if command.HasField("lock"):  # Without the TTL, because members can have different minimums.
        lock = command.lock
        return zlib.crc32(b"%b%x %d" % (lock.prefix, lock.lease, lock.leaves))
    plain = store_pb2.Command()
    plain.CopyFrom(command)
    plain.ClearField("settled_below")
    return zlib.crc32(plain.SerializeToString(deterministic=True))


def _encoded(command: store_pb2.Command, answer: Answer) -> int | bytes:
    if isinstance(answer, rpc_pb2.PutResponse) and not answer.HasField("prev_kv"):
        return answer.header.revision
    if isinstance(answer, LargeResponse):
        return _NOT_KEPT
    encoded = store_pb2.Answer()
    if isinstance(answer, RequestError):
        encoded.failure.CopyFrom(wire.encode_error(answer))
    else:
        operation = command.WhichOneof("operation")
        assert operation is not None, "a command without an operation has an answer"
        getattr(encoded, operation).CopyFrom(answer)
    return encoded.SerializeToString(deterministic=True)


def _decoded(kept: int | bytes) -> Answer:
    if isinstance(kept, int):
        return rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=kept))
    answer = store_pb2.Answer.FromString(kept)
    result = answer.WhichOneof("result")
    assert result is not None, "an empty answer was kept"
    if result == "failure":
        return wire.decode_error(answer.failure)
    found: Answer = getattr(answer, result)
    return found
