"""Entries, batches and state machines for tests."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.authorization import is_for_members
from raftkv.state.machine import AppliedProposal, Bootstrap, StateMachine, StoreLimits

CLUSTER = 0xC1
OWN_PROPOSER = (1, 1)
"""The origin and incarnation whose responses the tests use."""

BOOTSTRAP = Bootstrap(
    cluster_id=CLUSTER,
    members=[rpc.Member(ID=number, name=f"n{number}", peerURLs=[f"http://n{number}:2380"]) for number in (1, 2, 3)],
    membership=Membership(voters=frozenset({1, 2, 3})),
)


class Clock:
    """A clock that a test moves."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


def open_machine(
    path: Path,
    *,
    map_bytes: int = 1 << 24,
    clock: Callable[[], float] | None = None,
    cpu_clock: Callable[[], float] | None = None,
    **limits,
) -> StateMachine:
    """Open or create the state machine at `path`. Its clocks stand still unless a test passes others."""
    return StateMachine.open(
        path,
        create=BOOTSTRAP,
        limits=StoreLimits(map_bytes=map_bytes, **limits),
        clock=clock or Clock(),
        cpu_clock=cpu_clock or Clock(),
    )


def put(key: bytes, value: bytes = b"v", **options) -> store_pb2.Command:
    return store_pb2.Command(put=rpc.PutRequest(key=key, value=value, **options))


def delete(key: bytes, range_end: bytes = b"", **options) -> store_pb2.Command:
    return store_pb2.Command(delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end, **options))


def compact(revision: int, *, physical: bool = False) -> store_pb2.Command:
    return store_pb2.Command(compaction=rpc.CompactionRequest(revision=revision, physical=physical))


def txn(*operations: rpc.RequestOp) -> store_pb2.Command:
    return store_pb2.Command(txn=rpc.TxnRequest(success=operations))


def batch(
    index: int,
    *commands: store_pb2.Command,
    origin: int = OWN_PROPOSER[0],
    incarnation: int = OWN_PROPOSER[1],
    sequence: int | None = None,
    settled_below: int = 0,
    term: int = 1,
    caller: Caller | None = None,
) -> Entry:
    """An entry with commands. Its sequence number defaults to its index; `caller` has requested all of them.

    Without one, the member is the caller of the commands that only members create.
    """
    callers = [] if caller is None else [_caller(caller, len(commands))]
    if caller is None and origin and any(map(is_for_members, commands)):
        callers = [_caller(THE_NODE if is_for_members(one) else ANONYMOUS, 1) for one in commands]
    payload = store_pb2.CommandBatch(
        origin=origin,
        incarnation=incarnation,
        sequence=index if sequence is None else sequence,
        settled_below=settled_below,
        commands=commands,
        callers=callers,
    )
    return Entry(index, term, EntryKind.COMMANDS, payload.SerializeToString())


def _caller(caller: Caller, commands: int) -> store_pb2.Caller:
    user, revision, is_node = caller
    return store_pb2.Caller(user=user, auth_revision=revision, is_node=is_node, commands=commands)


def apply(machine: StateMachine, *commands: store_pb2.Command, caller: Caller | None = None) -> list:
    """Apply one batch as the next entry, and return its responses."""
    entry = batch(machine.applied_index + 1, *commands, caller=caller)
    batches: list[AppliedProposal] = machine.apply([entry], wanted=OWN_PROPOSER)
    assert len(batches) == 1, batches
    return batches[0].answers


def get(machine: StateMachine, key: bytes, revision: int = 0) -> bytes | None:
    """A key's value, or None."""
    answer = machine.range(rpc.RangeRequest(key=key, revision=revision))
    return answer.kvs[0].value if answer.kvs else None


def all_key_values(machine: StateMachine, revision: int = 0) -> dict[bytes, bytes]:
    answer = machine.range(rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision))
    return {kv.key: kv.value for kv in answer.kvs}


def crash_and_reopen(machine: StateMachine, path: Path, **limits) -> StateMachine:
    """Discard uncommitted changes, as a crash does."""
    machine.close(commit=False)
    return open_machine(path, **limits)


def replay(machine: StateMachine, entries: Iterable[Entry]) -> None:
    """Apply the entries that the state machine lacks, as a node does after a restart."""
    machine.apply([entry for entry in entries if entry.index > machine.applied_index])
