"""Decides whether the commands of a log entry are *small work*, which the event loop may do itself.

The size of a command says little: 30 bytes can delete a million keys. Small work names each key that it uses, or has
a fixed limit, as a claim does. Otherwise, a look at the store must show that the values to read are small, and the
ranges to delete short. Unlike applying the entry, that look can stop at any key, and it brings the pages into memory.
The execution reuses what it has read (`prior_reads`).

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
from raftkv.pb.txns import VALUE, Deletion, Txn
from raftkv.state.lease.commands import ends_no_lease
from raftkv.state.machine.application import Parsed
from raftkv.state.mvcc.commands import may_renew_ended_lease, reads_previous
from raftkv.state.mvcc.large_values import LARGE_BYTES
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, VERSION
from raftkv.state.mvcc.selection import select_whole
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.validate import FROM_KEY
from raftkv.state.replicated_limits import COUNTED_MAX

WORK_MAX: Final = 512
"""The most work at a time, which takes about 5 ms. The unit is a put without options."""
READ: Final = 128
"""The work of an operation that reads a value, which might be a megabyte that is not in memory (`large_values`)."""
SMALL_READ: Final = 4
"""The same for a value that was seen to be small and in memory."""
RANGE_KEYS_MAX: Final = 16
"""A range is short if the index has at most this many of its keys, including deleted ones."""
RANGE: Final = 4
"""The work of finding the keys of a short range."""
COMPOUND: Final = 32
"""The work of a counter, a lock, a revocation or an advance of the clock."""
TXN_OPERATIONS_MAX: Final = 32
CLAIM: Final = WORK_MAX // 2
LEASE_KEYS_MAX: Final = 16

_kind_of = store_pb2.Command.WhichOneof

Leases = Container[int] | None
"""The leases that commands may use; None for all."""


def work_of(store: Store, parsed: Parsed, wanted: tuple[int, int] | None, room: float, *, has_users: bool) -> float:
    """Return the most work that the commands of an entry can be; infinite unless they are small work.

    `wanted` is that of `Application.apply`. Decoded txns are added to `parsed`. Values are looked at only if the work
    would otherwise exceed `room`.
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
    work = 0.0
    read_count = 0
    # A slice avoids the IndexError that ends each loop over a repeated field.
    for position, command in enumerate(commands[:]):
        kind = _kind_of(command, "operation")
        if work + SMALL_READ * read_count > room:
            return math.inf
        if kind == "put":
            work += _of_put(command.put, leases)
            read_count += reads_previous(command.put)
        elif kind == "txn":
            txn = txns.get(position) or Txn(command.txn, TXN_OPERATIONS_MAX)
            if txn.count > TXN_OPERATIONS_MAX:
                return math.inf
            txns[position] = txn
            work += _of_txn(store, txn, leases)
            read_count += txn.value_reads if is_wanted or command.session else txn.value_reads - txn.answer_reads
        elif kind == "delete_range":
            work += _of_deletion(store, command.delete_range)
            read_count += command.delete_range.prev_kv
        elif store.is_committing and not _fits_into_commit(store, command, kind, is_first=not work):
            return math.inf
        else:
            work += _of_other(store, command, kind, leases)
    if work + SMALL_READ * read_count <= room < work + READ * read_count and _reads_small(store, parsed, is_wanted):
        return work + SMALL_READ * read_count
    return work + READ * read_count


def _of_put(put: rpc_pb2.PutRequest, leases: Leases) -> float:
    is_small = len(put.key) <= KEY_BYTES_MAX and (leases is None or not put.lease or put.lease in leases)
    return 1 if is_small else math.inf


def _of_deletion(store: Store, deletion: rpc_pb2.DeleteRangeRequest) -> float:
    if not deletion.range_end:
        return 1
    return math.inf if deletion.prev_kv else _of_deleted_range(store, deletion.key, deletion.range_end)


def _of_deleted_range(store: Store, key: bytes, range_end: bytes) -> float:
    """Earlier commands of the entry can add keys to the range, but only as many as their own work.

    The listed keys of a sparse range count, even if they are compacted. Each key with a lease needs a page that might be
    on the disk.
    """
    end = None if range_end == FROM_KEY else range_end
    if store.disk_waits.must_stop():
        return math.inf
    found = select_whole(store, key, end, store.revision, RANGE_KEYS_MAX + 1)
    if found is None or found.has_leases:
        return math.inf
    store.prior_reads.keep_range(key, range_end, found, store.made)
    return RANGE + 2 * found.looked_at


def _of_txn(store: Store, txn: Txn, leases: Leases) -> float:
    """Both branches count."""
    if txn.has_nested or txn.read_ranges or txn.puts_key_above(KEY_BYTES_MAX):
        return math.inf
    if leases is not None and (may_renew_ended_lease(store, txn) or not all(map(leases.__contains__, txn.leases))):
        return math.inf
    work: float = 1 + txn.count
    for key, range_end in txn.deleted_ranges:
        work += _of_deleted_range(store, key, range_end)
    return work


def _reads_small(store: Store, parsed: Parsed, is_wanted: bool) -> bool:
    """Read the values that an entry might read, and return whether they are small, and have arrived in time."""
    batch, _, txns = parsed
    seen: set[bytes] = set()
    for position, command in enumerate(batch.commands[:]):
        txn = txns.get(position)
        for key, revision in _reads(command) if txn is None else _reads_of_txn(txn, is_wanted or command.session != 0):
            if revision or store.disk_waits.must_stop():
                return False
            if key not in seen and (packed := store.latest(key)) is not None:
                stored = store.value(packed)
                if len(stored) >= LARGE_BYTES:
                    return False
                store.prior_reads.values[packed] = stored
            seen.add(key)
    return True


def _reads(command: store_pb2.Command) -> list[tuple[bytes, int]]:
    """Return the key and the revision of each value that a command other than a txn might read."""
    if reads_previous(command.put):
        return [(command.put.key, 0)]
    return [(command.delete_range.key, 0)] if command.delete_range.prev_kv else []


def _reads_of_txn(txn: Txn, is_answered: bool) -> list[tuple[bytes, int]]:
    reads = [(compare.key, 0) for compare in txn.compares if compare.target == VALUE]
    for step in txn.success + txn.failure:
        if type(step) is rpc_pb2.PutRequest and (is_answered or step.ignore_value):
            reads.append((step.key, 0))
        elif is_answered and type(step) is rpc_pb2.RangeRequest:
            reads.append((step.key, step.revision))
        elif is_answered and type(step) is Deletion and step.prev_kv:
            reads.append((step.key, 0))
    return reads


def _fits_into_commit(store: Store, command: store_pb2.Command, kind: str | None, *, is_first: bool) -> bool:
    """The current state tells the effect of a claim or an advance only if no command precedes it in its entry."""
    match kind:
        case "lease_grant":
            return not (command.lease_grant.countsStops or command.lease_grant.grantedAtMs)
        case "lock":
            return len(key_of(command.lock.prefix, command.lock.lease)) <= KEY_BYTES_MAX
        case "claim" if is_first and store.leases.is_readable:
            claim = command.claim
            names = store.derived.free_jobs.first(claim.prefix + JOBS, min(COUNTED_MAX, claim.count + claim.ahead))
            return all(len(claim.prefix + NOTES + name) <= KEY_BYTES_MAX for name in names)
        case "clock_advance":
            return is_first and ends_no_lease(store, command.clock_advance)
        case _:
            return kind != "claim"


def _of_other(store: Store, command: store_pb2.Command, kind: str | None, leases: Leases) -> float:
    match kind:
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
