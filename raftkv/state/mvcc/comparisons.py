"""Evaluates the comparisons of a txn. For a missing key, the numbers are 0, and a comparison of the value fails.

`packed` is the index entry of a key, encoded as `schema.VERSION`. A `WorkLimit` counts the keys and bytes that are
read, and tells when to yield, so that other requests can run.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from operator import eq, gt, lt, ne
from typing import Final

from raftkv.pb import mvcc_pb2
from raftkv.pb.rpc_pb2 import Compare
from raftkv.pb.txns import VALUE, Comparison
from raftkv.state.mvcc.schema import VERSION
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit

_unpack_version = VERSION.unpack
_parse_key_value = mvcc_pb2.KeyValue.FromString

_POSITIONS: Final[dict[int, int]] = {Compare.MOD: 0, Compare.CREATE: 2, Compare.VERSION: 3, Compare.LEASE: 4}
"""The position of each numeric target in `schema.VERSION`."""
_OPERATORS: Final[dict[int, Callable[..., bool]]] = {
    Compare.EQUAL: eq,
    Compare.NOT_EQUAL: ne,
    Compare.GREATER: gt,
    Compare.LESS: lt,
}


def all_hold(
    store: Store, compares: Sequence[Comparison], work: WorkLimit, revision: int
) -> Generator[bytes, None, bool]:
    """Return whether each comparison holds for all its keys at `revision`, in steps; see `WorkLimit.match_in_steps`."""
    is_match: bool | None
    for compare in compares:
        if compare.range_end or work.is_near_limit():
            is_match = yield from work.match_in_steps(store, compare, partial(holds, store, compare, work), revision)
            if is_match is None:
                is_match = holds(store, compare, work, None)
        else:
            key = compare.key
            packed = store.latest(key) if revision == store.read_revision else store.version_at(key, revision)
            is_match = holds(store, compare, work, packed)
            work.count_comparison(packed is not None)
        if not is_match:
            return False
        if work.is_break_due():
            yield b""
    return True


def holds(store: Store, compare: Comparison, work: WorkLimit | None, packed: bytes | None) -> bool:
    """Return whether a comparison holds for a version of a key; None stands for a missing key."""
    _, _, target, result, expected = compare
    actual: int | bytes
    if target != VALUE:
        position = _POSITIONS.get(target)  # For an unknown target, both sides are 0.
        actual = 0 if packed is None or position is None else _unpack_version(packed)[position]
    elif packed is None:
        return False
    else:
        stored = store.value(packed)
        if work is not None:
            work.compared(len(stored))
        actual = _parse_key_value(stored).value
    operator = _OPERATORS.get(result)
    return operator is None or operator(actual, expected)  # A comparison with an unknown operator succeeds.
