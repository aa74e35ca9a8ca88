"""Conditions, operations and the builder of transactions.

kv.txn().when(kv["mode"].value == b"blue").then(kv.op.put("mode", "green")).otherwise(kv.op.get("mode")).commit()

Keys are relative to a namespace, so each part has the namespace of the client that created it: its prefix, which is
empty for the whole store. A part that no client has created has None, and fits every transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from operator import index
from typing import Self, SupportsIndex

from google.protobuf import text_format
from google.protobuf.message import DecodeError

from raftkv.client import calls
from raftkv.client.calls import Key, Sort, Value, to_bytes
from raftkv.client.ttl_leases import checked_lifetime
from raftkv.durations import Duration
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2

_TARGETS = {
    "version": rpc_pb2.Compare.VERSION,
    "create_revision": rpc_pb2.Compare.CREATE,
    "mod_revision": rpc_pb2.Compare.MOD,
    "value": rpc_pb2.Compare.VALUE,
    "lease": rpc_pb2.Compare.LEASE,
}


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition of a transaction. A condition cannot be used in a Python `if` statement, because the server checks
    the condition when it applies the transaction.
    """

    _compare: rpc_pb2.Compare
    _others: tuple[rpc_pb2.Compare, ...] = ()  # They must hold, too.
    _namespace: bytes | None = None

    def __repr__(self) -> str:
        compares = (
            text_format.MessageToString(compare, as_one_line=True) for compare in (self._compare, *self._others)
        )
        return f"<raftkv condition: {' and '.join(compares)}>"

    def __bool__(self) -> bool:
        raise TypeError("a condition is compared by the server; pass it to when(), one argument per condition")


_NOT_READ = "kv[key] reads nothing, and is only for conditions of a transaction; use kv.get(key)"


class Operand:
    """One attribute of a key. Comparing an attribute with `==`, `!=`, `<` or `>` creates a `Condition`."""

    __slots__ = ("_field", "_key", "_namespace")
    __hash__ = None  # type: ignore[assignment]

    def __bool__(self) -> bool:
        raise TypeError(_NOT_READ)

    def __init__(self, key: bytes, field: str, namespace: bytes | None) -> None:
        self._key = key
        self._field = field
        self._namespace = namespace

    def __repr__(self) -> str:
        return f"<raftkv {self._field} of the key {self._key!r}: compare it to build a condition>"

    def __eq__(self, other: object) -> Condition:  # type: ignore[override]
        return self._compared(rpc_pb2.Compare.EQUAL, other)

    def __ne__(self, other: object) -> Condition:  # type: ignore[override]
        return self._compared(rpc_pb2.Compare.NOT_EQUAL, other)

    def __lt__(self, other: int | Value) -> Condition:
        return self._compared(rpc_pb2.Compare.LESS, other)

    def __gt__(self, other: int | Value) -> Condition:
        return self._compared(rpc_pb2.Compare.GREATER, other)

    def _compared(self, result: rpc_pb2.Compare.CompareResult, other: object) -> Condition:
        compare = rpc_pb2.Compare(result=result, target=_TARGETS[self._field], key=self._key)
        if self._field == "value":
            if isinstance(other, (int, float)) and result in (rpc_pb2.Compare.LESS, rpc_pb2.Compare.GREATER):
                raise TypeError(
                    "values are ordered as bytes, so that '10' < '9': numbers are compared with == and != only"
                )
            compare.value = to_bytes(other, "value")
        elif isinstance(other, SupportsIndex):  # The ID of a lease, or a lease object.
            setattr(compare, self._field, index(other))
        else:
            raise TypeError(f"{self._field} is compared with an int, not with {type(other).__name__}")
        return Condition(compare, (), self._namespace)


class KeyReference:
    """A key in a condition, created by `kv["the/key"]`. This sends no request."""

    __slots__ = ("_key", "_namespace")

    def __init__(self, key: Key, namespace: bytes | None = None) -> None:
        self._key = to_bytes(key)
        self._namespace = namespace

    def __repr__(self) -> str:
        return f"<raftkv key {self._key!r}: for conditions of a transaction; kv.get reads it>"

    def __bool__(self) -> bool:
        raise TypeError(_NOT_READ)

    @property
    def value(self) -> Operand:
        """The value. If the key does not exist, a condition on its value never holds, not even `!=`."""
        return Operand(self._key, "value", self._namespace)

    @property
    def version(self) -> Operand:
        """Number of puts since the key was created; 0 if the key does not exist."""
        return Operand(self._key, "version", self._namespace)

    @property
    def create_revision(self) -> Operand:
        """Revision at which the key was created; 0 if the key does not exist."""
        return Operand(self._key, "create_revision", self._namespace)

    @property
    def mod_revision(self) -> Operand:
        """Revision of the last put; 0 if the key does not exist."""
        return Operand(self._key, "mod_revision", self._namespace)

    @property
    def lease(self) -> Operand:
        """ID of the key's lease; 0 if the key has no lease."""
        return Operand(self._key, "lease", self._namespace)

    @property
    def exists(self) -> Condition:
        """The condition that the key exists."""
        return self.version > 0

    @property
    def missing(self) -> Condition:
        """The condition that the key does not exist."""
        return self.version == 0


@dataclass(frozen=True, slots=True)
class CounterChange:
    """An increment within a transaction; see `Operations.increment`."""

    key: bytes
    by: int
    least: int | None


@dataclass(frozen=True, slots=True)
class ExpiringPut:
    """A put with a TTL, which gets its lease when the transaction is committed.

    Attributes:
        path: the branch and the index that lead to the put, for each transaction around it, from the outermost.
    """

    ttl: int
    path: tuple[tuple[str, int], ...] = ()

    def find_in(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.PutRequest:
        operation = rpc_pb2.RequestOp()
        for branch, position in self.path:
            operation = getattr(request, branch)[position]
            request = operation.request_txn
        return operation.request_put


@dataclass(frozen=True, slots=True)
class TxnOperation:
    """One operation in a transaction. Create it with `kv.op`."""

    _op: rpc_pb2.RequestOp  # For an increment, it is filled in only after the counter was read.
    _counter: CounterChange | None = None
    _namespace: bytes | None = None
    _expiring: tuple[ExpiringPut, ...] = ()


class Operations:
    """Creates the operations of transactions, such as `kv.op.put(...)`, with the arguments of the client's methods."""

    __slots__ = ("_namespace",)

    def __init__(self, namespace: bytes | None = None) -> None:
        self._namespace = namespace

    def __repr__(self) -> str:
        return "<raftkv operations for transactions: put, get, range, delete, increment, txn>"

    def put(
        self, key: Key, value: Value, *, lease: SupportsIndex = 0, ttl: Duration | None = None, previous: bool = False
    ) -> TxnOperation:
        """Store a value. A `ttl` begins when the transaction is committed. The result is a `PutResult`."""
        lifetime = checked_lifetime(ttl, lease)
        request = calls.put_request(key, value, lease=lease, previous=previous)
        expiring = () if lifetime is None else (ExpiringPut(lifetime),)
        return TxnOperation(rpc_pb2.RequestOp(request_put=request), None, self._namespace, expiring)

    def get(self, key: Key) -> TxnOperation:
        """Read one key. The result is a `RangeResult`, whose `first` is None if the key does not exist."""
        return TxnOperation(rpc_pb2.RequestOp(request_range=calls.get_request(key)), None, self._namespace)

    def range(
        self,
        start: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        limit: int | None = None,
        sort: Sort = "key",
        descending: bool = False,
        keys_only: bool = False,
    ) -> TxnOperation:
        """Read a range of keys. The result of this operation is a `RangeResult` with all keys of the range."""
        request = calls.range_request(
            start, end, prefix=prefix, limit=limit, sort=sort, descending=descending, keys_only=keys_only
        )
        return TxnOperation(rpc_pb2.RequestOp(request_range=request), None, self._namespace)

    def delete(
        self, key: Key | None = None, *, prefix: Key | None = None, end: Key | None = None, previous: bool = False
    ) -> TxnOperation:
        """Delete keys. The result of this operation is a `DeleteResult`."""
        request = calls.delete_request(key, prefix=prefix, end=end, previous=previous)
        return TxnOperation(rpc_pb2.RequestOp(request_delete_range=request), None, self._namespace)

    def increment(self, key: Key, by: int = 1, *, least: int | None = None) -> TxnOperation:
        """Add a number to a counter. An increment is only allowed in `then`. The result of this operation is an
        `IncrementResult`.

        The client reads the counter first, and repeats the transaction if another client has changed the counter in the
        meantime.

        Args:
            key: bytes, or text that is encoded as UTF-8.
            by: number to add; can be negative.
            least: lowest allowed value. If the new value would be less than `least`, the transaction fails as if a
                condition did not hold.
        """
        floor = None if least is None else calls.checked_int("least", least)
        change = CounterChange(to_bytes(key), calls.checked_int("by", by), floor)
        return TxnOperation(rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=change.key)), change, self._namespace)

    def txn(self, transaction: TxnBuilder) -> TxnOperation:
        """Nest a transaction in another one. Its conditions compare the state before the outer transaction, while its
        reads see the earlier writes. The result of this operation is a `TxnResult`.
        """
        if transaction._counters:
            raise ConfigError("a nested transaction cannot contain kv.op.increment; put it in the outer one")
        with _copying_nested():
            nested = rpc_pb2.RequestOp(request_txn=transaction._request)
        return TxnOperation(nested, None, transaction._namespace, tuple(transaction._expiring))


OPERATIONS = Operations()


class TxnBuilder:
    """The base class of `Txn` and `AsyncTxn`. `when`, `then` and `otherwise` add to their earlier calls.

    They raise ConfigError for a condition or an operation from a client with another namespace.
    """

    def __init__(self, namespace: bytes | None = None) -> None:
        self._namespace = namespace
        self._request = rpc_pb2.TxnRequest()
        self._counters: dict[int, CounterChange] = {}
        """The counters that this transaction increments, by their index among the operations of `then`."""
        self._expiring: list[ExpiringPut] = []

    def __repr__(self) -> str:
        request = self._request
        sizes = f"{len(request.compare)} conditions, {len(request.success)} operations, else {len(request.failure)}"
        return f"<raftkv transaction: {sizes}; commit() executes it>"

    def when(self, *conditions: Condition) -> Self:
        """Add conditions. If all conditions hold, or there are none, the operations of `then` are applied."""
        for condition in conditions:
            if not isinstance(condition, Condition):
                raise ConfigError(f"when() takes conditions like kv['key'].version == 0, not {condition!r}")
            self._namespace = _common_namespace(self._namespace, (condition,))
            self._request.compare.extend((condition._compare, *condition._others))
        return self

    def then(self, *operations: TxnOperation) -> Self:
        """Add operations to apply if all conditions hold."""
        requests = encoded(operations, may_count=True)
        self._namespace = _common_namespace(self._namespace, operations)
        for position, operation in enumerate(operations, len(self._request.success)):
            if operation._counter is not None:
                self._counters[position] = operation._counter
            if operation._expiring:
                self._expiring += _placed(operation, "success", position)
        with _copying_nested():
            self._request.success.extend(requests)
        return self

    def otherwise(self, *operations: TxnOperation) -> Self:
        """Add operations to apply if a condition does not hold."""
        requests = encoded(operations)
        self._namespace = _common_namespace(self._namespace, operations)
        for position, operation in enumerate(operations, len(self._request.failure)):
            if operation._expiring:
                self._expiring += _placed(operation, "failure", position)
        with _copying_nested():
            self._request.failure.extend(requests)
        return self


def _placed(operation: TxnOperation, branch: str, position: int) -> list[ExpiringPut]:
    """Return the puts with a TTL of an operation, with their paths from the transaction that it is added to."""
    return [ExpiringPut(put.ttl, ((branch, position), *put.path)) for put in operation._expiring]


def _common_namespace(namespace: bytes | None, parts: Iterable[Condition | TxnOperation]) -> bytes | None:
    """Return the namespace of a transaction with these parts, or raise ConfigError if one would act on other keys."""
    for part in parts:
        if namespace is None:
            namespace = part._namespace
        elif part._namespace is not None and part._namespace != namespace:
            kind = "a condition or fence" if isinstance(part, Condition) else "an operation"
            raise ConfigError(
                f"{kind} of {_client_text(part._namespace)} cannot be used by {_client_text(namespace)}; "
                "create all parts of a transaction with clients of one namespace"
            )
    return namespace


def _client_text(namespace: bytes) -> str:
    name = namespace.decode(errors="backslashreplace")
    return f"a client in the namespace {name!r}" if name else "a client without a namespace"


@contextmanager
def _copying_nested() -> Iterator[None]:
    """Protobuf copies messages of up to 100 levels. Raise ConfigError if the block copies a message with more levels."""
    try:
        yield
    except DecodeError:
        raise ConfigError("the transactions are nested too deeply; allowed: 32 levels") from None


def encoded(operations: tuple[TxnOperation, ...], *, may_count: bool = False) -> list[rpc_pb2.RequestOp]:
    """Return the protobuf messages of the operations.

    Raises:
        ConfigError: an argument is not an operation of a transaction, or is an increment although `may_count` is False.
    """
    for operation in operations:
        if not isinstance(operation, TxnOperation):
            raise ConfigError(f"a transaction takes operations like kv.op.put('key', 'value'), not {operation!r}")
        if operation._counter is not None and not may_count:
            raise ConfigError("kv.op.increment is not possible here; use it in then() of a transaction")
    return [operation._op for operation in operations]
