"""The immutable results of calls, which are the same for both clients."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Json:
    """A value that is stored as JSON, as in `kv.put("size", Json({"width": 3}))`. To decode the stored value, use
    `item.json()`.

    Attributes:
        value: object to store.
        default: function that converts objects without a JSON type, as for `json.dumps`; `str` converts dates, for
            example.
    """

    value: Any
    default: Callable[[Any], Any] | None = None

    def __bytes__(self) -> bytes:
        return json.dumps(self.value, ensure_ascii=False, separators=(",", ":"), default=self.default).encode()


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key at one revision.

    Attributes:
        key: the key as bytes; `name` is the key as text.
        value: the value as bytes, which `text` and `json()` decode. Empty if only the keys were requested (`keys_only`).
        create_revision: revision of the put that created the key.
        mod_revision: revision of the last put.
        version: number of puts since the key was created, from 1.
        lease: ID of the key's lease; 0 if the key has no lease.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0

    @property
    def name(self) -> str:
        """The key as UTF-8 text."""
        return self.key.decode()

    @property
    def text(self) -> str:
        """The value as UTF-8 text."""
        return self.value.decode()

    def json(self) -> Any:
        """Parse the value as JSON.

        Raises:
            ValueError: the value is not JSON. The error text contains the key.
        """
        try:
            return json.loads(self.value)
        except json.JSONDecodeError as error:
            raise json.JSONDecodeError(
                f"the value of {self.key!r} is not JSON: {error.msg}", error.doc, error.pos
            ) from None
        except UnicodeDecodeError as error:
            error.add_note(f"this is the value of {self.key!r}")
            raise


@dataclass(frozen=True, slots=True)
class PutResult:
    """The result of a put. If the caller has requested the previous key-value pair, `previous` contains this pair."""

    revision: int
    previous: KeyValue | None = None


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The result of a deletion, which is true if keys were `deleted`. If requested, it has their `previous` values."""

    revision: int
    deleted: int
    previous: tuple[KeyValue, ...] = ()

    def __bool__(self) -> bool:
        return self.deleted > 0


@dataclass(frozen=True, slots=True)
class RangeResult:
    """Keys of a range at one revision; false if it has none. `count` is their number, even if a limit was given."""

    revision: int
    items: tuple[KeyValue, ...]
    count: int
    more: bool = False

    @property
    def first(self) -> KeyValue | None:
        """The single item of a get; None if the key does not exist."""
        return self.items[0] if self.items else None

    def __bool__(self) -> bool:
        return bool(self.count or self.items)


@dataclass(frozen=True, slots=True)
class IncrementResult:
    """The result of an increment in a transaction. `number` is the new value of the counter."""

    revision: int
    number: int


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The result of a transaction, which is true if it has `succeeded`.

        done = kv.txn().then(kv.op.put("mode", "red"), kv.op.get("size")).commit()
        size = done.reads[0].first

    `reads`, `puts`, `deletes`, `increments` and `txns` have the `responses` of one kind each, so a type checker knows
    their attributes.

    Attributes:
        succeeded: whether all conditions held, so that `then` was applied instead of `otherwise`.
        revision: revision of the store after the transaction.
        responses: the results of the applied operations, in order.
    """

    succeeded: bool
    revision: int
    responses: tuple[PutResult | DeleteResult | RangeResult | IncrementResult | TxnResult, ...] = ()

    @property
    def reads(self) -> tuple[RangeResult, ...]:
        """The results of `op.get` and `op.range`, in order."""
        return self._responses_of(RangeResult)

    @property
    def puts(self) -> tuple[PutResult, ...]:
        """The results of `op.put`, in order."""
        return self._responses_of(PutResult)

    @property
    def deletes(self) -> tuple[DeleteResult, ...]:
        """The results of `op.delete`, in order."""
        return self._responses_of(DeleteResult)

    @property
    def increments(self) -> tuple[IncrementResult, ...]:
        """The results of `op.increment`, in order."""
        return self._responses_of(IncrementResult)

    @property
    def txns(self) -> tuple[TxnResult, ...]:
        """The results of the nested transactions, in order."""
        return self._responses_of(TxnResult)

    def _responses_of(self, kind: type[R]) -> tuple[R, ...]:
        return tuple(response for response in self.responses if isinstance(response, kind))

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class CompactResult:
    """The result of a compaction. `revision` is the store's current revision."""

    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """Status of one member. Sizes are in bytes."""

    cluster_id: int
    member_id: int
    revision: int
    version: str
    leader: int
    raft_term: int
    raft_index: int
    raft_applied_index: int
    db_size: int
    db_size_in_use: int
    is_learner: bool
    errors: tuple[str, ...]

    @property
    def is_leader(self) -> bool:
        """Whether this member leads."""
        return self.leader != 0 and self.leader == self.member_id


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One member of the cluster. `name` is empty until the member has started for the first time."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


@dataclass(frozen=True, slots=True)
class HashResult:
    """A hash of all keys and revisions that a member stores. Members with equal data at a revision have equal hashes."""

    hash: int
    compact_revision: int
    revision: int
