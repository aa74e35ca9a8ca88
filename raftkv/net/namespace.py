"""Translates between the keys of a program and the keys of the store, which begin with the program's namespace.

    locks, queues, watches, commands …      "deploy"         ["a", no end)
    ────────────────────────────────────────── encoded gRPC messages ──────
    connection                              "shop/deploy"    ["shop/a", "shop0")

The translation is the last step before a message is sent, and the first after one arrives. Nothing above it knows the
prefix, and a server sees ordinary requests. An RPC or a command that is not listed here is never sent in a namespace.

A namespace behaves like a whole store, so it has no empty key: the stored key `shop/` is outside it. Revisions, lease
IDs, members and snapshots are not translated.

Translating in the channel covers every route, and costs a client without a namespace nothing. One with a namespace
parses each message twice.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from raftkv.errors import ConfigError
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.key_ranges import WHOLE_END, prefix_end

NAMESPACE_BYTES_MAX: Final = 256
"""The client measures a batch of requests before the translation, so its keys must not grow without bound."""
_MALFORMED: Final = b"\xff"
"""Sent instead of a request that protobuf cannot parse, such as a txn with 50 levels. The server rejects both alike."""

Edit = Callable[[bytes, Any], None]
"""Changes the keys of a parsed message in place. The first argument is the prefix."""


@dataclass(frozen=True, slots=True)
class Namespace:
    """A prefix of all keys, which ends with a slash. Create it with `namespace_of`."""

    prefix: bytes

    def __str__(self) -> str:
        return self.prefix.decode(errors="backslashreplace")

    def request(self, path: str, message: bytes) -> bytes:
        """Return an encoded request of the RPC at `path`, with the prefix before each of its keys."""
        if path in WITHOUT_KEYS:
            return message
        assert path in RPCS, f"{path} cannot be called in a namespace"
        return _with_prefix(self.prefix, message, RPCS[path].request_type, RPCS[path].add)

    def response(self, path: str, message: bytes) -> bytes:
        """Return an encoded response of the RPC at `path`, without the prefix."""
        if path in WITHOUT_KEYS:
            return message
        return _without_prefix(self.prefix, message, RPCS[path].response_type, RPCS[path].remove)


def namespace_of(given: object, name: str = "namespace") -> Namespace | None:
    """Check the argument or flag `name`. None stands for the whole store.

    Raises:
        ConfigError: it is not text or bytes with a final slash, or it is too long.
    """
    if given is None:
        return None
    if not isinstance(given, str | bytes) or not given:
        raise ConfigError(f"{name} is {given!r}; allowed: a prefix that ends with '/', such as 'shop/'")
    prefix = given.encode(errors="surrogateescape") if isinstance(given, str) else given
    if len(prefix) > NAMESPACE_BYTES_MAX:
        raise ConfigError(f"{name} has {len(prefix)} bytes; allowed: up to {NAMESPACE_BYTES_MAX}")
    if not prefix.endswith(b"/"):
        suggested = Namespace(prefix.rstrip(b":") + b"/")
        raise ConfigError(
            f"{name} is {given!r}; it must end with '/', so that it contains no keys of a longer name: "
            f"use {str(suggested)!r}"
        )
    return Namespace(prefix)


def possible_namespaces(name: bytes) -> list[bytes]:
    """Return the prefixes from which a client might have created a lock or a periodic job's schedule.

    These are the empty prefix, and the name up to each of its slashes.
    """
    return [b"", *(name[: at + 1] for at, byte in enumerate(name[:NAMESPACE_BYTES_MAX]) if byte == ord("/"))]


def _with_prefix(prefix: bytes, encoded: bytes, kind: type[Message], add: Edit) -> bytes:
    try:
        request = kind.FromString(encoded)
    except DecodeError:
        return _MALFORMED
    add(prefix, request)
    return request.SerializeToString()


def _without_prefix(prefix: bytes, encoded: bytes, kind: type[Message], remove: Edit) -> bytes:
    try:
        response = kind.FromString(encoded)
    except DecodeError:
        return encoded  # The receiver parses it, too, and reports the error.
    remove(prefix, response)
    return response.SerializeToString()


def _keep(prefix: bytes, message: Any) -> None:
    """The edit of a message without keys."""


# Requests. An empty key or prefix stays empty, so that the server rejects it as it does without a namespace.


def _add_to_key(prefix: bytes, request: Any) -> None:
    if key := request.key:
        request.key = prefix + key


def _add_to_range(prefix: bytes, request: Any) -> None:
    _add_to_key(prefix, request)
    if end := request.range_end:
        request.range_end = prefix_end(prefix) if end == WHOLE_END else prefix + end


def _add_to_queue(prefix: bytes, request: Any) -> None:
    """The other names in a request about a lock or a job queue are relative to its `prefix`."""
    if request.prefix:
        request.prefix = prefix + request.prefix


def _add_to_txn(prefix: bytes, request: rpc_pb2.TxnRequest) -> None:
    for compare in request.compare:
        _add_to_range(prefix, compare)
    for operation in (*request.success, *request.failure):
        if name := operation.WhichOneof("request"):
            _COMMANDS[name.removeprefix("request_")].add(prefix, getattr(operation, name))


def _add_to_watch(prefix: bytes, request: rpc_pb2.WatchRequest) -> None:
    if request.HasField("create_request"):
        create = request.create_request
        create.key = create.key or b"\0"  # Servers do the same, instead of rejecting an empty key.
        _add_to_range(prefix, create)


def _add_to_numbered(prefix: bytes, request: store_pb2.NumberedRequest) -> None:
    """A NumberedRequest wraps one encoded batch on the stream of the RPC `Batches`; see store.proto."""
    request.batch = _with_prefix(prefix, request.batch, store_pb2.BatchRequest, _add_to_batch)


def _add_to_batch(prefix: bytes, batch: store_pb2.BatchRequest) -> None:
    for command in batch.commands:
        name = command.WhichOneof("operation")
        assert name in _COMMANDS, f"the command {name} cannot be sent in a namespace"
        _COMMANDS[name].add(prefix, getattr(command, name))


# Responses.


def _remove_from_fields(prefix: bytes, message: Any, *names: str) -> None:
    for name in names:
        if message.HasField(name):
            item = getattr(message, name)
            item.key = item.key.removeprefix(prefix)


def _remove_from_put(prefix: bytes, response: rpc_pb2.PutResponse) -> None:
    _remove_from_fields(prefix, response, "prev_kv")


def _remove_from_range(prefix: bytes, response: rpc_pb2.RangeResponse) -> None:
    for item in response.kvs:
        item.key = item.key.removeprefix(prefix)


def _remove_from_range_stream(prefix: bytes, response: rpc_pb2.RangeStreamResponse) -> None:
    _remove_from_range(prefix, response.range_response)


def _remove_from_delete(prefix: bytes, response: rpc_pb2.DeleteRangeResponse) -> None:
    for item in response.prev_kvs:
        item.key = item.key.removeprefix(prefix)


def _remove_from_txn(prefix: bytes, response: rpc_pb2.TxnResponse) -> None:
    for operation in response.responses:
        if name := operation.WhichOneof("response"):
            _COMMANDS[name.removeprefix("response_")].remove(prefix, getattr(operation, name))


def _remove_from_claim(prefix: bytes, response: store_pb2.ClaimResponse) -> None:
    """A claim takes jobs from a job queue. Each has a key for its value, and one for notes about earlier attempts."""
    for job in response.jobs:
        _remove_from_fields(prefix, job, "job", "notes")


def _remove_from_watch(prefix: bytes, response: rpc_pb2.WatchResponse) -> None:
    for event in response.events:
        _remove_from_fields(prefix, event, "kv", "prev_kv")


def _remove_from_lease(prefix: bytes, response: rpc_pb2.LeaseTimeToLiveResponse) -> None:
    """Other clients can attach keys outside the namespace to the same lease."""
    response.keys[:] = [key.removeprefix(prefix) for key in response.keys if key.startswith(prefix) and key != prefix]


def _remove_from_numbered(prefix: bytes, numbered: store_pb2.NumberedResponse) -> None:
    encoded = numbered.response
    if prefix in encoded:  # Most responses to writes have no key, and need not be parsed.
        numbered.response = _without_prefix(prefix, encoded, store_pb2.BatchResponse, _remove_from_batch)


def _remove_from_batch(prefix: bytes, batch: store_pb2.BatchResponse) -> None:
    for answer in batch.answers:
        name = answer.WhichOneof("result")
        if name in _COMMANDS:  # Otherwise, it is a failure.
            _COMMANDS[name].remove(prefix, getattr(answer, name))


@dataclass(frozen=True, slots=True)
class _Command:
    add: Edit
    remove: Edit


@dataclass(frozen=True, slots=True)
class _Rpc:
    request_type: type[Message]
    add: Edit
    response_type: type[Message]
    remove: Edit


_COMMANDS: Final[Mapping[str | None, _Command]] = {
    "put": _Command(_add_to_key, _remove_from_put),
    "range": _Command(_add_to_range, _remove_from_range),
    "delete_range": _Command(_add_to_range, _remove_from_delete),
    "txn": _Command(_add_to_txn, _remove_from_txn),
    "increment": _Command(_add_to_key, _keep),
    "lock": _Command(_add_to_queue, _keep),
    "claim": _Command(_add_to_queue, _remove_from_claim),
}
"""The commands of a batch, and the operations of a txn, by the names of their fields."""

RPCS: Final[Mapping[str, _Rpc]] = {
    paths.PUT: _Rpc(rpc_pb2.PutRequest, _add_to_key, rpc_pb2.PutResponse, _remove_from_put),
    paths.RANGE: _Rpc(rpc_pb2.RangeRequest, _add_to_range, rpc_pb2.RangeResponse, _remove_from_range),
    paths.RANGE_STREAM: _Rpc(
        rpc_pb2.RangeRequest, _add_to_range, rpc_pb2.RangeStreamResponse, _remove_from_range_stream
    ),
    paths.DELETE_RANGE: _Rpc(
        rpc_pb2.DeleteRangeRequest, _add_to_range, rpc_pb2.DeleteRangeResponse, _remove_from_delete
    ),
    paths.TXN: _Rpc(rpc_pb2.TxnRequest, _add_to_txn, rpc_pb2.TxnResponse, _remove_from_txn),
    paths.WATCH: _Rpc(rpc_pb2.WatchRequest, _add_to_watch, rpc_pb2.WatchResponse, _remove_from_watch),
    paths.LEASE_TIME_TO_LIVE: _Rpc(
        rpc_pb2.LeaseTimeToLiveRequest, _keep, rpc_pb2.LeaseTimeToLiveResponse, _remove_from_lease
    ),
    paths.BATCHES: _Rpc(store_pb2.NumberedRequest, _add_to_numbered, store_pb2.NumberedResponse, _remove_from_numbered),
    paths.WAIT_FOR_JOBS: _Rpc(store_pb2.WaitForJobsRequest, _add_to_queue, store_pb2.WaitForJobsResponse, _keep),
    paths.WAIT_FOR_TURN: _Rpc(store_pb2.WaitForTurnRequest, _add_to_queue, store_pb2.WaitForTurnResponse, _keep),
}

WITHOUT_KEYS: Final = frozenset(
    {
        *(paths.AUTHENTICATE, paths.OPEN_SESSION, paths.IDENTIFY, "/grpc.health.v1.Health/Check"),
        *(paths.LEASE_GRANT, paths.LEASE_REVOKE, paths.LEASE_KEEP_ALIVE, paths.LEASE_LEASES),
        *(paths.MEMBER_ADD, paths.MEMBER_REMOVE, paths.MEMBER_UPDATE, paths.MEMBER_LIST, paths.MEMBER_PROMOTE),
        *(paths.COMPACT, paths.ALARM, paths.STATUS, paths.DEFRAGMENT, paths.HASH_KV, paths.SNAPSHOT, paths.MOVE_LEADER),
        paths.SKIP_REVISIONS,
    }
)
"""RPCs that mean the same in a namespace."""
