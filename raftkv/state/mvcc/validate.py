"""etcd's checks of a request that do not depend on the stored data, in the same order and with the same error texts.
They run before the checks in `commands`, which need the stored data.

Source: etcd 3.4 etcdserver/api/v3rpc/key.go.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field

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
from raftkv.pb.job_keys import CLAIMS_MAX, QUEUE_PREFIX_BYTES_MAX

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

_kind_of = rpc_pb2.RequestOp.WhichOneof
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


def check_delete_range(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Raises: InvalidArgument."""
    if not request.key:
        raise InvalidArgument(KEY_NOT_PROVIDED)


def check_txn(request: rpc_pb2.TxnRequest, max_txn_ops: int = MAX_TXN_OPS) -> None:
    """Check a txn with everything nested in it, as etcd does.

    Each of the lists `compare`, `success` and `failure` may have `max_txn_ops` entries. For a nested txn, this limit is
    reduced by the length of the outer txn's longest list. The total size of all nested txns is limited, too.

    Raises:
        InvalidArgument: for example, a key is put twice, or put and deleted, on one path through the txn.
    """
    for branch in _TxnCheck(TXN_OPS_TOTAL * max_txn_ops).check(request, max_txn_ops):
        if branch.puts or branch.nested:  # Every conflict involves a put.
            _changes(branch)


def check_command(command: store_pb2.Command, max_txn_ops: int = MAX_TXN_OPS) -> None:
    """Check one command of a batch.

    Raises:
        InvalidArgument: the command is invalid, or clients are not allowed to send commands of this kind.
    """
    match command.WhichOneof("operation"):
        case "put":
            check_put(command.put)
        case "range":
            check_range(command.range)
        case "delete_range":
            check_delete_range(command.delete_range)
        case "txn":
            check_txn(command.txn, max_txn_ops)
        case "increment":
            if not command.increment.key:
                raise InvalidArgument(KEY_NOT_PROVIDED)
        case "lock":
            if not command.lock.lease or not command.lock.prefix.endswith(b"/"):
                raise InvalidArgument("raftkv: a lock needs the ID of a lease, and a prefix that ends with a slash")
        case "claim":
            _check_claim(command.claim)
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
    check_queue(claim.prefix)
    if not claim.lease or claim.count + claim.ahead > CLAIMS_MAX:
        raise InvalidArgument(f"raftkv: a claim needs the ID of a lease, and takes at most {CLAIMS_MAX} jobs")
    size = sum(map(len, (claim.token, claim.first_notes, *claim.stop_words)))
    if size > 1024 or max(len(claim.finishes), len(claim.stop_words)) > 4:
        raise InvalidArgument("raftkv: a claim has at most 4 keys to finish, 4 stop words, and 1024 bytes of texts")
    if claim.finishes and claim.first_notes:  # One revision must not both delete and put a key.
        raise InvalidArgument("raftkv: a claim cannot both finish a job and write notes")


@dataclass(slots=True)
class _Branch:
    """The operations on a branch of a txn that change keys."""

    puts: list[bytes] = field(default_factory=list)
    kept: set[bytes] = field(default_factory=set)
    """Those keys in `puts` that keep their previous value or their previous lease."""
    deletes: list[Interval] = field(default_factory=list)
    nested: list[tuple[_Branch, _Branch]] = field(default_factory=list)


class _TxnCheck:
    """Checks the operations of a txn and its nested txns. `left` more comparisons and operations are allowed."""

    def __init__(self, left: int) -> None:
        self._left = left

    def check(self, txn: rpc_pb2.TxnRequest, max_txn_ops: int, nesting: int = 0) -> tuple[_Branch, _Branch]:
        """Check a txn with all nested txns, and return the changes of its `success` and `failure` branches."""
        compares, success, failure = txn.compare, txn.success, txn.failure
        counts = len(compares), len(success), len(failure)
        self._left -= sum(counts)
        if nesting > TXN_NESTING_MAX:
            raise InvalidArgument(NESTED_TOO_DEEPLY)
        if self._left < 0 or max(counts) > max_txn_ops:
            raise InvalidArgument(TOO_MANY_OPERATIONS)
        if compares and not all(compare.key for compare in compares):
            raise InvalidArgument(KEY_NOT_PROVIDED)
        left = max_txn_ops - max(counts)
        return self._branch(success, left, nesting), self._branch(failure, left, nesting)

    def _branch(self, operations: Sequence[rpc_pb2.RequestOp], max_txn_ops: int, nesting: int) -> _Branch:
        found = _Branch()
        for operation in operations or ():  # A loop over an empty repeated field takes a microsecond.
            match _kind_of(operation, "request"):
                case "request_put":
                    put = operation.request_put
                    found.puts.append(key := put.key)
                    if not key or put.ignore_value or put.ignore_lease:  # Any other put is valid.
                        check_put(put)
                        found.kept.add(key)
                case "request_range":
                    check_range(operation.request_range)
                case "request_delete_range":
                    check_delete_range(deletion := operation.request_delete_range)
                    found.deletes.append(_interval(deletion))
                case "request_txn":
                    found.nested.append(self.check(operation.request_txn, max_txn_ops, nesting + 1))
                case _:
                    raise InvalidArgument(KEY_NOT_FOUND)
        return found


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


def _changes(branch: _Branch) -> _Changes:
    """Return the keys that a branch puts, and the ranges that it deletes, including nested txns. A key must not be put
    twice, or put and deleted, but both branches of a txn may change it, because only one is executed.

    Like etcd, raftkv allows a put of a key in a deleted range without an upper bound (range end 0x00). That put must
    not keep the previous value or lease, which the deletion removes; etcd 3.4 crashes in this case.
    """
    found = _Changes(deletes=list(branch.deletes))
    for success, failure in branch.nested:
        then, otherwise = _changes(success), _changes(failure)
        found.add_puts(then.puts | otherwise.puts, then.kept | otherwise.kept)
        found.deletes += then.deletes + otherwise.deletes
    keys = set(branch.puts)
    if len(keys) < len(branch.puts):
        raise InvalidArgument(DUPLICATE_KEY)
    found.add_puts(keys, branch.kept)
    return found


def _interval(request: rpc_pb2.DeleteRangeRequest) -> Interval:
    if not request.range_end:
        return request.key, request.key + b"\0"
    return request.key, request.range_end
