"""Reads a batch that contains only plain puts, which is the most frequent kind of batch.

A *plain put* has a key of an ordinary length, a value, and possibly a lease, but no options. Its response contains only
its revision. A node checks, applies and answers all plain puts of a batch together, as a few lists:

    commands   put a=1    put b=2    put a=3            keys       [a, b, a]
                                                  ──►   values     [1, 2, 3]     ──►   revisions 7, 8, 9
               session 5  session 5  session 5          sessions   {5: …}

Handling the commands one by one has the same result, but takes longer.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Final, overload

from raftkv.immutable import immutable
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.state.mvcc.commands import reads_previous
from raftkv.state.mvcc.schema import KEY_BYTES_MAX

MANY_COMMANDS: Final = 8
"""Minimum number of commands for which handling a batch as lists is faster than handling each command."""
COLUMNS_COMMAND_BYTES_MAX: Final = 4096
"""If the average command is larger than this, parsing the batch a second time as columns (one list per field) takes
longer than it saves.
"""

_session_fields: Final = attrgetter("session", "sequence", "settled_below")

Batch = store_pb2.CommandBatch | store_pb2.BatchRequest


@dataclass(slots=True)
class SessionPuts:
    """The puts of a batch that belong to one client session, which deduplicates retries (`sessions`).

    Attributes:
        positions: position of each put in the batch.
        sequences: sequence number of each put in the session.
        settled_below: the highest `Command.settled_below` of these puts. The client retries no write with a lower
            number.
    """

    positions: list[int] = field(default_factory=list)
    sequences: list[int] = field(default_factory=list)
    settled_below: int = 0


@immutable
class PlainPuts:
    """The puts of a batch, in order. A lease of 0 stands for no lease."""

    keys: list[bytes]
    values: list[bytes]
    leases: list[int]
    sessions: dict[int, SessionPuts]


def is_plain(put: rpc_pb2.PutRequest) -> bool:
    """Return whether a put is plain. For a command of another kind, `command.put` is empty, and the result is False."""
    return 0 < len(put.key) <= KEY_BYTES_MAX and not reads_previous(put)


def plain_puts(batch: Batch, data: bytes) -> PlainPuts | None:
    """Return the puts of a batch, which is the result of parsing `data`.

    Returns None if the batch contains any other command, or a put whose sequence number is below the `settled_below`
    that the batch has already given for its session.
    """
    commands = batch.commands
    if not commands or not commands[0].HasField("put"):
        return None
    has_many_small = len(commands) >= MANY_COMMANDS and len(data) <= len(commands) * COLUMNS_COMMAND_BYTES_MAX
    # In a non-canonical encoding, a field might repeat, or a later one of the oneof might replace the put, at the same size.
    if has_many_small and batch.SerializeToString() == data:
        columns = store_pb2.CommandColumns.FromString(data).commands
        if len(columns.put.key) != len(commands):
            return None
        if (puts := _from_columns(columns, len(commands))) is not None:
            return puts
    return _from_commands(commands)


def _from_commands(commands: Sequence[store_pb2.Command]) -> PlainPuts | None:
    puts = PlainPuts([], [], [], {})
    for position, command in enumerate(commands):
        put = command.put
        if not is_plain(put):
            return None
        puts.keys.append(put.key)
        puts.values.append(put.value)
        puts.leases.append(put.lease)
        if command.session:
            session_id, sequence, settled_below = _session_fields(command)
            numbered = puts.sessions.get(session_id) or puts.sessions.setdefault(session_id, SessionPuts())
            numbered.positions.append(position)
            numbered.sequences.append(sequence)
            numbered.settled_below = max(numbered.settled_below, settled_below)
            if sequence < numbered.settled_below:
                return None
    return puts


def _from_columns(columns: store_pb2.CommandColumns.Commands, count: int) -> PlainPuts | None:
    """Read `count` plain puts from columns, which have one list per field. The puts must be alike: all have a value,
    all or none have a lease, and all have the same session.

    Returns None for all other puts, because a column does not show which commands lack a field. `_from_commands` then
    decides. Columns save 1.5 µs per put each time a batch is read: a tenth of a put's time on a busy follower.
    """
    keys, values, leases = columns.put.key[:], columns.put.value[:], columns.put.lease[:]
    if len(values) != count or len(leases) not in (0, count):
        return None
    if reads_previous(columns.put) or max(map(len, keys)) > KEY_BYTES_MAX:
        return None
    session_ids, sequences, settled_below = (column[:] for column in _session_fields(columns))
    sessions = {}
    if session_ids:
        if session_ids.count(session_ids[0]) != count or len(sequences) != count:
            return None
        numbered = sessions[session_ids[0]] = SessionPuts(list(range(count)), sequences, max(settled_below, default=0))
        if min(sequences) < numbered.settled_below:
            return None
    return PlainPuts(keys, values, leases or [0] * count, sessions)


class PutResponses(Sequence[rpc_pb2.PutResponse]):
    """The responses to plain puts. Code that only needs the revisions creates no protobuf messages."""

    __slots__ = ("revisions",)

    def __init__(self, revisions: range) -> None:
        self.revisions = revisions

    def __len__(self) -> int:
        return len(self.revisions)

    @overload
    def __getitem__(self, position: int) -> rpc_pb2.PutResponse: ...
    @overload
    def __getitem__(self, position: slice) -> PutResponses: ...
    def __getitem__(self, position: int | slice) -> rpc_pb2.PutResponse | PutResponses:
        if isinstance(position, slice):
            return PutResponses(self.revisions[position])
        return put_response(self.revisions[position])

    def __iter__(self) -> Iterator[rpc_pb2.PutResponse]:
        return map(put_response, self.revisions)

    def __eq__(self, other: Any) -> bool:
        if isinstance(other, PutResponses):
            return self.revisions == other.revisions
        return list(self) == other if isinstance(other, list) else NotImplemented

    def __repr__(self) -> str:
        return f"PutResponses({self.revisions})"


def put_response(revision: int) -> rpc_pb2.PutResponse:
    """Return the response to a plain put."""
    response = rpc_pb2.PutResponse()
    response.header.revision = revision
    return response
