"""Requests that are parsed without protobuf have the same meaning as with it.

A *plain* put has a key and a value, and no options.
"""

from __future__ import annotations

import pytest

from raftkv.pb.fast_parse import LocalKey, has_only_key_and_value, plain_key
from raftkv.pb.rpc_pb2 import PutRequest, RangeRequest

KEYS = [b"k", b"\x38\x01", b"k\x38\x01", b"x" * 125, b"x" * 126, b"x" * 127, b"x" * 128]


@pytest.mark.parametrize("key", KEYS)
def test_a_get_of_one_key_is_recognized_with_its_key(key: bytes) -> None:
    plain = plain_key(RangeRequest(key=key).SerializeToString())
    local = plain_key(RangeRequest(key=key, serializable=True).SerializeToString())

    assert plain is None or (plain == key and not isinstance(plain, LocalKey))
    assert local is None or (local == key and isinstance(local, LocalKey))
    assert (plain is None) == (len(key) > 127)


@pytest.mark.parametrize(
    "options", [{"range_end": b"z"}, {"limit": 1}, {"revision": 1}, {"keys_only": True}, {"count_only": True}]
)
def test_a_range_request_with_other_options_is_parsed(options: dict[str, object]) -> None:
    for serializable in (False, True):
        request = RangeRequest(key=b"k", serializable=serializable, **options)  # type: ignore[arg-type]
        assert plain_key(request.SerializeToString()) is None


@pytest.mark.parametrize("size", [0, 1, 127, 128, 5000, 20_000])
def test_only_puts_of_a_key_and_a_value_are_plain(size: int) -> None:
    assert has_only_key_and_value(PutRequest(key=b"k", value=bytes(size)).SerializeToString()) == (0 < size < 0x4000)
    assert not has_only_key_and_value(PutRequest(key=b"k", value=bytes(size), lease=1).SerializeToString())
    assert not has_only_key_and_value(PutRequest(key=b"k", value=bytes(size), prev_kv=True).SerializeToString())
