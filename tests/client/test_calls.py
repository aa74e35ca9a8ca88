"""The requests that the client builds from the arguments of its methods, and the arguments that it refuses."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.client import calls
from raftkv.client.transaction import OPERATIONS, KeyReference, TxnBuilder
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2


@pytest.mark.long
@given(prefix=st.binary(max_size=4), key=st.binary(min_size=1, max_size=6))
def test_a_prefix_range_holds_exactly_the_keys_with_that_prefix(prefix: bytes, key: bytes) -> None:
    start, end = calls.span(None, None, prefix)

    inside = key >= start and (end == b"\0" or key < end)

    # The empty prefix starts at the smallest key that etcd allows.
    assert inside == key.startswith(prefix)


def test_a_range_without_start_or_end_reaches_the_first_or_last_key() -> None:
    assert calls.span(None, None, None) == (b"\0", b"\0")
    assert calls.span("b", None, None) == (b"b", b"\0")
    assert calls.span(None, "b", None) == (b"\0", b"b")


def test_a_range_with_prefix_and_start_is_refused() -> None:
    with pytest.raises(ConfigError, match="not both"):
        calls.range_request("a", prefix="b")


@pytest.mark.parametrize("ends", [calls.range_request, calls.delete_request])
def test_a_range_with_an_empty_end_is_refused(ends: Callable[..., object]) -> None:
    """A server would return the start key alone, although no key is before the empty one."""
    with pytest.raises(ConfigError, match="end is empty"):
        ends("a", end="")


@pytest.mark.parametrize("limit", [0, -1])
def test_a_limit_below_one_is_refused(limit: int) -> None:
    with pytest.raises(ConfigError, match=f"limit is {limit}"):
        calls.range_request(limit=limit)


def test_an_unknown_sort_option_is_refused_with_the_allowed_ones() -> None:
    with pytest.raises(ConfigError, match="allowed: key, version, create_revision, mod_revision, value"):
        calls.range_request(sort="name")  # type: ignore[arg-type]


@pytest.mark.long
def test_delete_without_arguments_is_refused() -> None:
    with pytest.raises(ConfigError, match="a key or a prefix"):
        calls.delete()

    everything = calls.delete_request(prefix="")
    assert (everything.key, everything.range_end) == (b"\0", b"\0")


def test_keys_are_text_or_bytes_and_values_also_numbers() -> None:
    assert rpc_pb2.PutRequest.FromString(calls.put("schlüssel", "wert").request).key == "schlüssel".encode()

    numbers = [rpc_pb2.PutRequest.FromString(calls.put("k", number).request).value for number in (5, 0.5)]
    assert numbers == [b"5", b"0.5"]
    for other in (True, None, {"a": 1}):
        with pytest.raises(TypeError, match=r"not \w+: use str\(…\), or raftkv\.Json\(…\)"):
            calls.put("k", other)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="a key is str or bytes, not int"):
        calls.put(1, "v")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="a key is str or bytes, not NoneType"):
        calls.get(None)  # type: ignore[arg-type]


@pytest.mark.parametrize("size", [0, 1, 127, 128, 20_000])
def test_a_put_without_options_is_a_valid_request(size: int) -> None:
    text = b"%" * size

    assert rpc_pb2.PutRequest.FromString(calls.put(text, text).request) == rpc_pb2.PutRequest(key=text, value=text)


@pytest.mark.long
def test_only_transactions_without_writes_count_as_reads() -> None:
    """In a batch, every transaction would become a log entry."""
    read = TxnBuilder().when(KeyReference("a").exists).then(OPERATIONS.get("a")).otherwise(OPERATIONS.range())

    assert calls.txn(read._request).is_repeatable
    assert not calls.txn(read.then(OPERATIONS.put("b", "1"))._request).is_repeatable
