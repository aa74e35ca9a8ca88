"""etcd's checks of a request that do not depend on the stored data, in the same order and with the same error texts.
They run before the checks in `commands`, which need the stored data.

Source: etcd 3.4 etcdserver/api/v3rpc/key.go.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Any

from raftkv.errors import (
    DUPLICATE_KEY,
    INVALID_SORT_OPTION,
    KEY_NOT_FOUND,
    KEY_NOT_PROVIDED,
    LEASE_PROVIDED,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
    InvalidArgument,
)
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.txns import Deletion, Step, Txn
from raftkv.state.replicated_limits import CLAIMS_MAX, QUEUE_PREFIX_BYTES_MAX

MAX_TXN_OPS = 128
"""etcd's default of --max-txn-ops."""

TXN_NESTING_MAX = 32
"""Maximum nesting depth of a txn. Protobuf parses at most 100 levels, and each nested txn adds two. The log entry or
response around the txn adds more, so this limit also rejects some txns that could be parsed by themselves.
"""
NESTED_TOO_DEEPLY = "etcdserver: txn is nested too deeply"

TXN_OPS_TOTAL = 8
"""Limit for the compares and operations of a txn with all nested ones, as a multiple of --max-txn-ops. etcd has none.
"""

FROM_KEY = b"\0"
"""As the end of a range, this value means that the range has no upper bound."""

Interval = tuple[bytes, bytes]
"""The range of keys in a deletion: the first key, and the exclusive end, which can be `FROM_KEY`."""

_SORT_ORDERS = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_SORT_TARGETS = frozenset(rpc_pb2.RangeRequest.SortTarget.values())


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Raises: InvalidArgument. An unknown sort option is rejected as in etcd 3.5; it crashes etcd 3.4."""
    if not request.key:
        raise InvalidArgument(KEY_NOT_PROVIDED)
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise InvalidArgument(INVALID_SORT_OPTION)


def check_put(request: rpc_pb2.PutRequest) -> None:
    """Raises: InvalidArgument."""
    key = request.key
    if not key:
        raise InvalidArgument(KEY_NOT_PROVIDED)
    if request.ignore_value and request.value:
        raise InvalidArgument(VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise InvalidArgument(LEASE_PROVIDED)


def check_delete_range(request: rpc_pb2.DeleteRangeRequest | Deletion) -> None:
    """Raises: InvalidArgument."""
    if not request.key:
        raise InvalidArgument(KEY_NOT_PROVIDED)


def check_txn(request: rpc_pb2.TxnRequest, max_txn_ops: int = MAX_TXN_OPS) -> Txn:
    """Decode a txn, and check it with everything nested in it, as etcd does.

    Each of the lists `compare`, `success` and `failure` may have `max_txn_ops` entries. For a nested txn, this limit is
    reduced by the length of the outer txn's longest list. The total size of all nested txns is limited, too.

    Raises:
        InvalidArgument: for example, a key is put twice, or put and deleted, on one path through the txn.
    """
    txn = Txn(request, TXN_OPS_TOTAL * max_txn_ops)
    check_decoded(txn, max_txn_ops)
    return txn


def check_decoded(txn: Txn, max_txn_ops: int) -> None:
    """Like `check_txn`. `txn` must be complete, unless it exceeds `TXN_OPS_TOTAL`."""
    _check_operations(txn, max_txn_ops, TXN_OPS_TOTAL * max_txn_ops, 0)
    if txn.put_keys:  # A conflict is a put of a key that another operation changes, too.
        changed = txn.put_keys + txn.deleted_keys
        if txn.deleted_ranges or len(set(changed)) < len(changed):
            _changes(txn.success)
            _changes(txn.failure)


def check_command(command: store_pb2.Command, max_txn_ops: int = MAX_TXN_OPS) -> None:
    """Check one command of a batch.

    Raises:
        InvalidArgument: the command is invalid, or clients are not allowed to send commands of this kind.
    """
    kind = command.WhichOneof("operation")
    check_request(kind, kind and getattr(command, kind), max_txn_ops)


def check_request(kind: str | None, request: Any, max_txn_ops: int = MAX_TXN_OPS) -> None:
    """Like `check_command`, for the request in the field `kind` of a command."""
    match kind:
        case "put":
            check_put(request)
        case "delete_range":
            check_delete_range(request)
        case "range":
            check_range(request)
        case "txn":
            check_txn(request, max_txn_ops)
        case "increment":
            if not request.key:
                raise InvalidArgument(KEY_NOT_PROVIDED)
        case "lock":
            if not request.lease or not request.prefix.endswith(b"/"):
                raise InvalidArgument("raftkv: a lock needs the ID of a lease, and a prefix that ends with a slash")
        case "claim":
            _check_claim(request)
        case "compaction":
            pass
        case _:
            raise InvalidArgument(KEY_NOT_FOUND)  # etcd returns this error for an empty operation in a txn.


def check_queue(prefix: bytes) -> None:
    if not prefix.endswith(b"/") or len(prefix) > QUEUE_PREFIX_BYTES_MAX:
        raise InvalidArgument(
            f"raftkv: the prefix of a queue must end with a slash, and have at most {QUEUE_PREFIX_BYTES_MAX} bytes"
        )


def _check_claim(claim: store_pb2.ClaimRequest) -> None:
    """Check a worker's request to take (*claim*) jobs from a queue. `ClaimRequest` in store.proto has the fields."""
    check_queue(claim.prefix)
    if not claim.lease or claim.count + claim.ahead > CLAIMS_MAX:
        raise InvalidArgument(f"raftkv: a claim needs the ID of a lease, and takes at most {CLAIMS_MAX} jobs")
    size = sum(map(len, (claim.token, claim.first_notes, *claim.stop_words)))
    if size > 1024 or max(len(claim.finishes), len(claim.stop_words)) > 4:
        raise InvalidArgument("raftkv: a claim has at most 4 keys to finish, 4 stop words, and 1024 bytes of texts")
    if claim.finishes and claim.first_notes:  # One revision must not both delete and put a key.
        raise InvalidArgument("raftkv: a claim cannot both finish a job and write notes")


def _check_operations(txn: Txn, max_txn_ops: int, left: int, nesting: int) -> int:
    """Check each comparison and operation by itself. `left` of them are allowed; returns how many remain."""
    longest = max(txn.lengths)
    left -= sum(txn.lengths)
    if nesting > TXN_NESTING_MAX:
        raise InvalidArgument(NESTED_TOO_DEEPLY)
    if left < 0 or longest > max_txn_ops:
        raise InvalidArgument(TOO_MANY_OPERATIONS)
    for compare in txn.compares:
        if not compare.key:
            raise InvalidArgument(KEY_NOT_PROVIDED)
    for step in txn.success + txn.failure:
        if type(step) is list:
            for key, _, _ in step:
                if not key:
                    raise InvalidArgument(KEY_NOT_PROVIDED)
        elif type(step) is rpc_pb2.RangeRequest:
            check_range(step)
        elif type(step) is Deletion:
            check_delete_range(step)
        elif type(step) is rpc_pb2.PutRequest:
            check_put(step)
        elif type(step) is Txn:
            left = _check_operations(step, max_txn_ops - longest, left, nesting + 1)
        else:
            raise InvalidArgument(KEY_NOT_FOUND)
    return left


@dataclass(slots=True)
class _Changes:
    """The keys that one branch of a txn puts, and the ranges that it deletes."""

    puts: set[bytes] = field(default_factory=set)
    kept: set[bytes] = field(default_factory=set)
    """The keys in `puts` whose put keeps the value or the lease of the previous version."""
    deletes: list[Interval] = field(default_factory=list)

    def add_puts(self, puts: set[bytes], kept: set[bytes]) -> None:
        """Raises: InvalidArgument if another operation of the txn already puts or deletes one of these keys."""
        if not puts.isdisjoint(self.puts):
            raise InvalidArgument(DUPLICATE_KEY)
        ordered = sorted(puts) if self.deletes else []
        last_kept = max(kept, default=b"")
        for first, end in self.deletes:
            position = bisect_left(ordered, first)
            if (end == FROM_KEY and last_kept >= first) or (position < len(ordered) and ordered[position] < end):
                raise InvalidArgument(DUPLICATE_KEY)
        self.puts |= puts
        self.kept |= kept


def _changes(branch: list[Step]) -> _Changes:
    """Return the keys that a branch puts, and the ranges that it deletes, including nested txns. A key must not be put
    twice, or put and deleted, but both branches of a txn may change it, because only one is executed.

    Like etcd, raftkv allows a put of a key in a deleted range without an upper bound (range end 0x00). That put must
    not keep the previous value or lease, which the deletion removes; etcd 3.4 crashes in this case.
    """
    found = _Changes(deletes=[_interval(step) for step in branch if type(step) is Deletion])
    puts: list[bytes] = []
    kept: set[bytes] = set()
    for step in branch:
        if type(step) is list:
            puts += [key for key, _, _ in step]
        elif type(step) is rpc_pb2.PutRequest:
            puts.append(step.key)
            if step.ignore_value or step.ignore_lease:
                kept.add(step.key)
        elif type(step) is Txn:
            then, otherwise = _changes(step.success), _changes(step.failure)
            found.add_puts(then.puts | otherwise.puts, then.kept | otherwise.kept)
            found.deletes += then.deletes + otherwise.deletes
    keys = set(puts)
    if len(keys) < len(puts):
        raise InvalidArgument(DUPLICATE_KEY)
    found.add_puts(keys, kept)
    return found


def _interval(request: Deletion) -> Interval:
    if not request.range_end:
        return request.key, request.key + b"\0"
    return request.key, request.range_end
