"""Applies one command of a proposal, and returns its response.

Besides etcd's requests, there are the commands of `compound` (counters and locks), `job_claims` (job queues), and
`raftkv.state.lease.commands`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field

from raftkv.errors import RequestError, as_result
from raftkv.immutable import immutable
from raftkv.pb import rpc_pb2, settings_pb2, store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.lease import commands as lease_commands
from raftkv.state.machine.compound import increment, lock
from raftkv.state.machine.job_claims import claim
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.reading import read_range
from raftkv.state.mvcc.response_limit import AnswerLimit
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.state.mvcc.steps import Steps
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit

Answer = (
    rpc_pb2.PutResponse
    | rpc_pb2.DeleteRangeResponse
    | rpc_pb2.TxnResponse
    | rpc_pb2.CompactionResponse
    | rpc_pb2.RangeResponse
    | rpc_pb2.MemberUpdateResponse
    | rpc_pb2.LeaseGrantResponse
    | rpc_pb2.LeaseRevokeResponse
    | rpc_pb2.LeaseKeepAliveResponse
    | store_pb2.OpenSessionResponse
    | store_pb2.IncrementResponse
    | store_pb2.LockResponse
    | store_pb2.ClaimResponse
    | rpc_pb2.AlarmResponse
    | rpc_pb2.StatusResponse
    | rpc_pb2.AuthStatusResponse
    | settings_pb2.SettingsResponse
    | LargeResponse
    | RequestError
)
"""The response to a command, with only `revision` in its header. An error is also a response, and is the same on all
nodes.
"""


@immutable
class AppliedProposal:
    """The responses to the commands of one proposal, in the same order."""

    sequence: int
    answers: Sequence[Answer]
    cpu_s: Sequence[float] = field(default=(), compare=False)
    """The CPU time of each command; 0 for those that are not timed (`slow_writes`). Empty for `plain_puts`."""


def apply_command(
    store: Store,
    command: store_pb2.Command,
    operation: str | None,
    txn: Txn | None,
    wanted: bool,
    entry_term: int,
    *,
    work: WorkLimit,
    answers: AnswerLimit,
) -> Steps[Answer | None]:
    """Apply a command that changes only the store, in steps (`Store.in_steps`). Returns None if no response is needed.

    `work` limits how many keys and bytes the compares and deletions of a log entry may process, and is equal on all
    nodes. `answers` limits the size of responses. `txn` is the decoded form of a command that is a txn.

    Raises:
        CorruptionError: only newer versions know this kind of command. Skipping it would make the states diverge.
    """
    try:
        if txn is not None:
            return (yield from commands.txn_in_steps(store, txn, wanted=wanted, work=work, answers=answers))
        match operation:
            case "put":
                return commands.put(store, command.put, wanted=wanted)
            case "delete_range":
                deletion = command.delete_range
                return (
                    yield from commands.delete_range_in_steps(
                        store, deletion, wanted=wanted, work=work, answers=answers
                    )
                )
            case "increment":
                return increment(store, command.increment)
            case "lock":
                return lock(store, command.lock)
            case "claim":
                return claim(store, command.claim)
            case "compaction":
                return commands.compact(store, command.compaction, wanted=wanted)
            case "compact_past":
                return commands.compact_past(store, command.compact_past)
            case "range":
                return rpc_pb2.RangeResponse.FromString(read_range(store, command.range)) if wanted else None
            case "lease_renew":
                return lease_commands.renew(store, command.lease_renew)
            case "lease_grant":
                return lease_commands.grant(store, command.lease_grant, entry_term=entry_term)
            case "lease_revoke":
                return lease_commands.revoke(store, command.lease_revoke)
            case "clock_advance":
                lease_commands.advance(store, command.clock_advance, entry_term=entry_term)
                return None  # The leader itself creates this command, so no client waits for a response.
            case unknown:
                raise ValueError(f"unsupported kind of command, perhaps of a newer release: {unknown}")
    except RequestError as error:
        return as_result(error)
