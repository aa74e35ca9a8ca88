"""The translation of keys for a namespace, which is a prefix that a client puts before all its keys.

Messages are generated from the proto files, so a new field with a key cannot be missed.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import raftkv
from raftkv.net.namespace import RPCS, WITHOUT_KEYS, Namespace, namespace_of
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.services import method_at

SHOP = Namespace(b"shop/")
CLIENT = Path(raftkv.__file__).parent / "client"
NO_KEYS = {
    *("PutRequest.value", "Compare.value", "KeyValue.value", "LockRequest.value", "IncrementResponse.value"),
    *("IncrementRequest.head_min", "IncrementRequest.head_max", "IncrementRequest.tail"),
    *("ClaimRequest.token", "ClaimRequest.stop_words", "ClaimRequest.first_notes", "WaitForJobsRequest.worker"),
    "ClaimRequest.finishes",  # Relative to the queue.
    "SnapshotResponse.blob",
}
"""Every other field of the type `bytes` counts as a key."""
ENCODED = {"NumberedRequest.batch": store_pb2.BatchRequest, "NumberedResponse.response": store_pb2.BatchResponse}
COMMANDS = {field.name for field in store_pb2.Answer.DESCRIPTOR.fields} - {"compaction"}
"""The commands that clients can send in a batch. This client compacts with a separate call."""


def samples(kind, key, depth=0):
    """Yield an encoded message for each path to a field of bytes: with `key` for a key, and otherwise with a text that
    looks like a stored key.
    """
    for field in kind.DESCRIPTOR.fields:
        name = f"{kind.DESCRIPTOR.name}.{field.name}"
        if kind is store_pb2.Command and field.name not in COMMANDS:
            continue
        if name in ENCODED:
            values = samples(ENCODED[name], key, depth)
        elif field.type == field.TYPE_BYTES:
            values = [b"shop/value" if name in NO_KEYS else key]
        elif field.type == field.TYPE_MESSAGE and depth < 7:
            inner = field.message_type._concrete_class
            values = map(inner.FromString, samples(inner, key, depth + 1))
        else:
            continue
        for value in values:
            is_list = hasattr(getattr(kind(), field.name), "append")
            fields = {field.name: [value] if is_list else value}
            if kind is rpc_pb2.WatchCreateRequest:
                fields.setdefault("key", key)
            yield kind(**fields).SerializeToString()


@pytest.mark.parametrize("path", sorted({*RPCS, *WITHOUT_KEYS} - {"/grpc.health.v1.Health/Check"}))
def test_every_key_of_an_rpc_is_translated_and_nothing_else(path):
    method = method_at(path)
    requests = zip(samples(method.request_type, b"shop/k"), samples(method.request_type, b"shop/shop/k"), strict=True)
    answers = zip(samples(method.response_type, b"shop/k"), samples(method.response_type, b"shop/shop/k"), strict=True)

    for own, stored in requests:
        assert SHOP.request(path, own) == stored, method.request_type.FromString(own)
    for own, stored in answers:
        assert SHOP.response(path, stored) == own, method.response_type.FromString(stored)


def test_every_rpc_of_the_client_can_be_called_in_a_namespace():
    names = {name for file in CLIENT.rglob("*.py") for name in re.findall(r"\bpaths\.([A-Z_]+)", file.read_text())}

    assert {getattr(paths, name) for name in names} <= {*RPCS, *WITHOUT_KEYS}


def test_only_access_opens_the_channels_of_a_client():
    opening = re.compile(r"\b(?<!class )(Grpcio|Blocking)?Channel(\.connect)?\(|channels\.connect\(")

    files = {file.name for file in CLIENT.rglob("*.py") if opening.search(file.read_text())}

    assert files == {"access.py", "grpcio_channel.py"}


def test_an_unknown_rpc_or_command_is_not_sent():
    batch = store_pb2.BatchRequest(commands=[{"tokens_used": {"digests": [b"k"]}}]).SerializeToString()

    with pytest.raises(AssertionError, match="cannot be called in a namespace"):
        SHOP.request(paths.LOCK, b"")
    with pytest.raises(AssertionError, match="cannot be sent in a namespace"):
        SHOP.request(paths.BATCHES, store_pb2.NumberedRequest(batch=batch).SerializeToString())


def test_a_request_that_cannot_be_parsed_is_not_sent_with_its_own_keys():
    unreadable = rpc_pb2.PutRequest(key=b"outside").SerializeToString() + b"\x12\x7f"

    assert b"outside" not in SHOP.request(paths.PUT, unreadable)


def test_a_watch_of_the_empty_key_stays_inside():
    request = rpc_pb2.WatchRequest(create_request={"range_end": b"\0"}).SerializeToString()

    create = rpc_pb2.WatchRequest.FromString(SHOP.request(paths.WATCH, request)).create_request

    assert (create.key, create.range_end) == (b"shop/\0", b"shop0")


@pytest.mark.parametrize(
    ("given", "complaint"),
    [
        ("shop", "must end with '/'.*: use 'shop/'"),
        (b"shop:", "use 'shop/'"),
        ("", "allowed: a prefix that ends with '/'"),
        (7, "allowed: a prefix that ends with '/'"),
        ("long/" * 60, "has 300 bytes; allowed: up to 256"),
    ],
)
def test_an_invalid_namespace_is_refused(given, complaint):
    with pytest.raises(raftkv.ConfigError, match=complaint):
        namespace_of(given)
