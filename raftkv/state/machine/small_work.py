"""Decides whether the commands of a log entry are *small work*, which the event loop may do itself.

The size of a command says little: 30 bytes can delete a million keys. Small work names each key that it uses, or has
a fixed limit, as a claim does.

During a commit, leases can usually be read (`Leases.is_readable`). Otherwise, small work uses only those that the store
has cached, and none if there are users, whose permissions depend on the keys of a lease. It never creates a long key
or an expiry time then, because both need the transaction.
"""

from __future__ import annotations

import math
from collections.abc import Container
from typing import Final

from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.job_keys import JOBS, NOTES
from raftkv.pb.key_queue_requests import key_of
from raftkv.pb.txns import Txn
from raftkv.replicated_limits import COUNTED_MAX
from raftkv.state.lease.commands import ends_no_lease
from raftkv.state.machine.application import Parsed
from raftkv.state.machine.plain_puts import MANY_COMMANDS
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, VERSION
from raftkv.state.mvcc.store import Store

WORK_MAX: Final = 512
"""The most work at a time, which takes about 5 ms. The unit is a put without options."""
READ: Final = 128
"""The work of an operation that reads a value, which might be a megabyte that is not in memory (`large_values`)."""
COMPOUND: Final = 32
"""The work of a counter, a lock, a revocation or an advance of the clock."""
TXN_OPERATIONS_MAX: Final = 32
CLAIM: Final = WORK_MAX // 2
LEASE_KEYS_MAX: Final = 16

_kind_of = store_pb2.Command.WhichOneof

Leases = Container[int] | None
"""The leases that commands may use; None for all."""


def work_of(store: Store, parsed: Parsed, wanted: tuple[int, int] | None, *, has_users: bool) -> float:
    """Return the most work that the commands of an entry can be; infinite unless they are small work.

    `wanted` is that of `Application.apply`. Decoded txns are added to `parsed`.
    """
    batch, puts, txns = parsed
    commands = batch.commands
    leases: Leases = None
    if store.is_committing and (not store.leases.is_readable or (has_users and puts is not None)):
        leases = () if has_users else store.leases.known
    if puts is not None:
        is_known = leases is None or all(map(leases.__contains__, filter(None, puts.leases)))
        return len(commands) if is_known else math.inf
    if len(commands) > WORK_MAX:
        return math.inf
    is_wanted = wanted == (batch.origin, batch.incarnation)
    others_count = 0
    work = 0.0
    # A slice avoids the IndexError that ends each loop over a repeated field.
    for position, command in enumerate(commands[:]):
        kind = _kind_of(command, "operation")
        others_count += kind != "txn"  # Checking many of them would take as long as applying them.
        if work > WORK_MAX or others_count >= MANY_COMMANDS:
            return math.inf
        if kind == "put":
            work += _of_put(command.put, leases)
        elif kind == "txn":
            txn = txns.get(position) or Txn(command.txn, TXN_OPERATIONS_MAX)
            if txn.count > TXN_OPERATIONS_MAX:
                return math.inf
            txns[position] = txn
            work += _of_txn(txn, leases, is_answered=is_wanted or command.session != 0)
        elif store.is_committing and not _fits_into_commit(store, command, kind, is_first=not work):
            return math.inf
        else:
            work += _of_other(store, command, kind, leases)
    return work


def _of_put(put: rpc_pb2.PutRequest, leases: Leases) -> float:
    if len(put.key) > KEY_BYTES_MAX or not (leases is None or not put.lease or put.lease in leases):
        return math.inf
    return READ if put.prev_kv or put.ignore_value or put.ignore_lease else 1


def _of_deletion(deletion: rpc_pb2.DeleteRangeRequest) -> float:
    return math.inf if deletion.range_end else READ if deletion.prev_kv else 1


def _of_txn(txn: Txn, leases: Leases, *, is_answered: bool) -> float:
    """Both branches count."""
    if txn.has_nested or txn.read_ranges or txn.deleted_ranges or txn.puts_key_above(KEY_BYTES_MAX):
        return math.inf
    if leases is not None and not all(map(leases.__contains__, txn.leases)):
        return math.inf
    value_reads = txn.value_reads if is_answered else txn.value_reads - txn.answer_reads
    return 1 + txn.count + (READ - 1) * value_reads


def _fits_into_commit(store: Store, command: store_pb2.Command, kind: str | None, *, is_first: bool) -> bool:
    """The current state tells the effect of a claim or an advance only if no command precedes it in its entry."""
    match kind:
        case "lease_grant":
            return not (command.lease_grant.countsStops or command.lease_grant.grantedAtMs)
        case "lock":
            return len(key_of(command.lock.prefix, command.lock.lease)) <= KEY_BYTES_MAX
        case "claim" if is_first and store.leases.is_readable:
            claim = command.claim
            names = store.free_jobs.first(claim.prefix + JOBS, min(COUNTED_MAX, claim.count + claim.ahead))
            return all(len(claim.prefix + NOTES + name) <= KEY_BYTES_MAX for name in names)
        case "clock_advance":
            return is_first and ends_no_lease(store, command.clock_advance)
        case _:
            return kind != "claim"


def _of_other(store: Store, command: store_pb2.Command, kind: str | None, leases: Leases) -> float:
    match kind:
        case "delete_range":
            return _of_deletion(command.delete_range)
        case "increment":
            return _of_increment(store, command.increment, leases)
        case "lease_renew" if leases is None or command.lease_renew.ID in leases:
            return 1
        case "clock_advance" if store.is_committing:  # Or all later entries would wait for the commit.
            return COMPOUND
        case _ if leases is not None:
            return math.inf
        case "lease_grant":
            return 1
        case "lease_revoke":
            return _of_revocation(store, command.lease_revoke.ID)
        case "lock":
            return _of_revocation(store, command.lock.lease) if command.lock.leaves else COMPOUND
        case "claim":
            return CLAIM
        case _:
            return math.inf


def _of_increment(store: Store, request: store_pb2.IncrementRequest, leases: Leases) -> float:
    if len(request.key) > KEY_BYTES_MAX:
        return math.inf
    if leases is None:
        return COMPOUND
    packed = store.latest(request.key)
    used = (request.lease, request.lease_if_new, 0 if packed is None else VERSION.unpack(packed)[4])
    return COMPOUND if all(map(leases.__contains__, filter(None, used))) else math.inf


def _of_revocation(store: Store, lease_id: int) -> float:
    return COMPOUND if store.leases.key_count(lease_id) <= LEASE_KEYS_MAX else math.inf
