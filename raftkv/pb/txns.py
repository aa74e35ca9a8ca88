"""The decoded form of a transaction, for its validation, its cost estimate, its permissions and its execution.

Protobuf creates a Python object whenever a field is read, which takes longer than most checks do. A member therefore
reads a TxnRequest once when it arrives, and once when it is applied.

All kinds of transactions share this form, because a fast path for one would leave the others slow. The limits on a
transaction's work decide results, so every release must count alike (`tests/versions/test_same_results.py`).
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

from raftkv.pb import rpc_pb2

OPERATION_WEIGHT: Final = 2
"""Cost of an operation in a transaction, in plain puts. A deletion takes up to twice as long as a put."""

VALUE: Final = rpc_pb2.Compare.VALUE
_EXPECTED_FIELDS: Final = {
    rpc_pb2.Compare.MOD: "mod_revision",
    rpc_pb2.Compare.CREATE: "create_revision",
    rpc_pb2.Compare.VERSION: "version",
    rpc_pb2.Compare.LEASE: "lease",
    VALUE: "value",
}
_kind_of = rpc_pb2.RequestOp.WhichOneof  # Looking up a method on a message takes half as long as calling it.
_new = tuple.__new__  # Twice as fast as the constructor of a named tuple.


class Comparison(NamedTuple):
    """The fields of a Compare. `expected` is 0 or empty if it has none for its target."""

    key: bytes
    range_end: bytes
    target: int
    result: int
    expected: int | bytes


class Deletion(NamedTuple):
    """The fields of a DeleteRangeRequest."""

    key: bytes
    range_end: bytes
    prev_kv: bool


class Txn:
    """A transaction, valid or not. The totals, from `count` on, cover both branches and all nested txns.

    Decoding stops where `count` exceeds `count_max`, so that a huge request is refused quickly. Such a txn is
    incomplete, and can only be validated.

    Attributes:
        lengths: the numbers of its own comparisons, and of the operations on its two branches.
        count: number of comparisons and operations.
        weight: estimated time to apply it, in plain puts.
        read_keys, read_ranges: what it compares or can return, including previous versions.
        put_keys, deleted_keys, deleted_ranges: what it can change.
        leases: the leases that its puts name.
        value_reads: number of comparisons and operations that need stored values.
        answer_reads: how many of these need them only for the response.
    """

    __slots__ = (
        "answer_reads",
        "compares",
        "count",
        "deleted_keys",
        "deleted_ranges",
        "failure",
        "has_nested",
        "leases",
        "lengths",
        "put_keys",
        "read_keys",
        "read_ranges",
        "request",
        "success",
        "value_reads",
        "weight",
    )

    def __init__(self, request: rpc_pb2.TxnRequest, count_max: int = sys.maxsize) -> None:
        self.request = request
        compares, success, failure = request.compare, request.success, request.failure
        self.lengths = compare_count, success_count, failure_count = len(compares), len(success), len(failure)
        self.count = compare_count + success_count + failure_count
        self.weight = compare_count + OPERATION_WEIGHT * (success_count + failure_count)
        self.compares: list[Comparison] = []
        self.success: list[Step] = []
        self.failure: list[Step] = []
        self.read_keys: list[bytes] = []
        self.read_ranges: list[tuple[bytes, bytes]] = []
        self.put_keys: list[bytes] = []
        self.deleted_keys: list[bytes] = []
        self.deleted_ranges: list[tuple[bytes, bytes]] = []
        self.leases: list[int] = []
        self.value_reads = self.answer_reads = 0
        self.has_nested = False
        if self.count > count_max:
            return
        for compare in compares[:]:  # A slice avoids the IndexError that ends each loop over a repeated field.
            self._add_comparison(compare)
        if success_count:
            self._add_steps(self.success, success[:], count_max)
        if failure_count:
            self._add_steps(self.failure, failure[:], count_max)

    @property
    def is_readonly(self) -> bool:
        """Whether it needs no log entry. As in etcd, a nested txn counts as a write."""
        return not (self.put_keys or self.deleted_keys or self.deleted_ranges or self.has_nested)

    @property
    def is_serializable(self) -> bool:
        """Whether a node may answer it from its own state, which might be outdated.

        etcd does this for a txn without operations too. raftkv does not: such a txn asks only whether its compares
        hold, for example whether a lock is still held, and does not allow an outdated answer.
        """
        for step in self.success + self.failure:
            if type(step) is not rpc_pb2.RangeRequest or not step.serializable:
                return False
        return bool(self.success or self.failure)

    def puts_key_above(self, size: int) -> bool:
        """Return whether it can put a key of more than `size` bytes."""
        for key in self.put_keys:  # noqa: SIM110 - `any` takes three times as long for a few keys
            if len(key) > size:
                return True
        return False

    def _add_comparison(self, compare: rpc_pb2.Compare) -> None:
        key, range_end, target = compare.key, compare.range_end, compare.target
        field = _EXPECTED_FIELDS.get(target)
        expected = 0 if field is None else getattr(compare, field)
        self.compares.append(_new(Comparison, (key, range_end, target, compare.result, expected)))
        self.value_reads += target == VALUE
        self._add_read(key, range_end)

    def _add_read(self, key: bytes, range_end: bytes) -> None:
        if range_end:
            self.read_ranges.append((key, range_end))
        else:
            self.read_keys.append(key)

    def _add_steps(self, steps: list[Step], operations: list[rpc_pb2.RequestOp], count_max: int) -> None:
        for operation in operations:
            kind = _kind_of(operation, "request")
            if kind == "request_put":
                self._add_put(steps, operation.request_put)
            elif kind == "request_range":
                read = operation.request_range
                self.value_reads += 1
                self.answer_reads += 1
                self._add_read(read.key, read.range_end)
                steps.append(read)
            elif kind == "request_delete_range":
                self._add_deletion(steps, operation.request_delete_range)
            elif kind == "request_txn":
                self._add_nested(steps, Txn(operation.request_txn, count_max - self.count))
            else:
                assert kind is None, f"an operation of kind {kind} would get no permission check"
                steps.append(None)

    def _add_put(self, steps: list[Step], put: rpc_pb2.PutRequest) -> None:
        key, lease, prev_kv = put.key, put.lease, put.prev_kv
        self.put_keys.append(key)
        if lease:
            self.leases.append(lease)
        if prev_kv:
            self.read_keys.append(key)
        if prev_kv or put.ignore_value or put.ignore_lease:
            self.value_reads += 1
            self.answer_reads += not put.ignore_value
            steps.append(put)
        elif steps and type(steps[-1]) is list:
            steps[-1].append((key, put.value, lease))
        else:
            steps.append([(key, put.value, lease)])

    def _add_deletion(self, steps: list[Step], request: rpc_pb2.DeleteRangeRequest) -> None:
        fields = key, range_end, prev_kv = request.key, request.range_end, request.prev_kv
        if range_end:
            self.deleted_ranges.append((key, range_end))
        else:
            self.deleted_keys.append(key)
        if prev_kv:
            self.value_reads += 1
            self.answer_reads += 1
            self._add_read(key, range_end)
        steps.append(_new(Deletion, fields))

    def _add_nested(self, steps: list[Step], nested: Txn) -> None:
        self.has_nested = True
        self.count += nested.count
        self.weight += nested.weight
        self.read_keys += nested.read_keys
        self.read_ranges += nested.read_ranges
        self.put_keys += nested.put_keys
        self.deleted_keys += nested.deleted_keys
        self.deleted_ranges += nested.deleted_ranges
        self.leases += nested.leases
        self.value_reads += nested.value_reads
        self.answer_reads += nested.answer_reads
        steps.append(nested)


Step = list[tuple[bytes, bytes, int]] | rpc_pb2.PutRequest | rpc_pb2.RangeRequest | Deletion | Txn | None
"""One operation, or consecutive puts without options as (key, value, lease). A PutRequest is a put that needs the
previous version of its key, and None is an empty operation.
"""
