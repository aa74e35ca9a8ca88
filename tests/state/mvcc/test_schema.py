"""Stored values and tombstones are serialized KeyValues."""

from __future__ import annotations

import pytest

from raftkv.pb import mvcc_pb2
from raftkv.pb.stored_values import encode_tombstones
from raftkv.state.mvcc.schema import encode_key_value

NUMBERS = [1, 127, 128, 16_383, 16_384, 2**21, 2**35 + 5, 2**63 - 1]


@pytest.mark.parametrize("number", NUMBERS)
@pytest.mark.parametrize(
    ("value", "lease"), [(b"", 0), (b"%b", 7), (bytes(20_000), -1)], ids=["empty", "short", "long"]
)
def test_a_stored_value_is_a_serialized_key_value(number, value, lease):
    key = b"%" * (number % 500)
    expected = mvcc_pb2.KeyValue(
        key=key, create_revision=number, mod_revision=number, version=number, value=value, lease=lease
    )

    assert encode_key_value(key, number, number, number, value, lease) == expected.SerializeToString()
    used = mvcc_pb2.KeyValue(key=b"old", create_revision=3, mod_revision=4, version=2, value=b"old", lease=5)
    assert encode_key_value(key, number, number, number, value, lease, used) == expected.SerializeToString()


@pytest.mark.parametrize("revision", NUMBERS)
def test_a_tombstone_is_a_key_value_with_only_a_key_and_a_revision(revision):
    assert encode_tombstones([b"k"], revision) == [
        mvcc_pb2.KeyValue(key=b"k", mod_revision=revision).SerializeToString()
    ]
