"""The store compared with a model in plain Python: histories, compactions, commits and crashes in any order.

A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from raftkv.errors import Compacted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.mvcc import commands, creation_order, store
from raftkv.state.mvcc.hashing import hash_now
from raftkv.state.mvcc.long_keys import PIECE_BYTES
from raftkv.state.mvcc.reading import read_range, read_range_slices
from raftkv.state.mvcc.store import Store
from tests.state.mvcc.model import Model
from tests.state.mvcc.support import apply_delete

SHORT = [b"a", b"b", b"ba", b"c", b"c\0", b"\xff"]
LONG = [
    b"b" * 511,
    b"b" * 512,
    b"b" * 2 * PIECE_BYTES,
    b"b" * 2 * PIECE_BYTES + b"\0",
    b"b" * 600 + b"c",
    b"\xff" * 1500,
]
KEYS = st.sampled_from(SHORT + LONG)
ENDS = st.sampled_from([b"", b"\0", b"b", b"c", b"d", b"\xff", b"b" * 600, b"b" * 958 + b"c"])


class StoreAgainstModel(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.directory = tempfile.TemporaryDirectory()
        self.path = Path(self.directory.name)
        self.store = Store(self.path, map_bytes=1 << 24)
        self.model = Model()
        self.committed = Model()
        self.search: tuple[rpc.RangeResponse, Iterator[bytes]] | None = None
        """One that is under way, and its answer."""
        self.patches = ExitStack()
        self.patches.enter_context(patch.object(creation_order, "RANGE_KEYS_MIN", 1))
        self.patches.enter_context(patch.object(store, "DEFERRED_KEYS_MIN", 1))

    def teardown(self) -> None:
        self.patches.close()
        self.store.close()
        self.directory.cleanup()

    @rule(key=KEYS, value=st.binary(max_size=3))
    def put(self, key: bytes, value: bytes) -> None:
        self.store.enable_long_keys()
        answer = commands.put(self.store, rpc.PutRequest(key=key, value=value), wanted=True)
        assert answer is not None
        assert answer.header.revision == self.model.put(key, value)

    @rule(key=KEYS, end=ENDS)
    def delete(self, key: bytes, end: bytes) -> None:
        answer = apply_delete(self.store, rpc.DeleteRangeRequest(key=key, range_end=end, prev_kv=True), wanted=True)
        expected = self.model.range(key, end, 0)
        assert answer is not None
        assert list(answer.prev_kvs) == expected
        assert answer.deleted == self.model.delete(key, end) == len(expected)

    @rule(back=st.integers(0, 10))
    def compact(self, back: int) -> None:
        revision = max(0, self.model.revision - back)
        if revision <= self.model.compact_revision:
            return
        before = hash_now(self.store, 0)
        commands.compact(self.store, rpc.CompactionRequest(revision=revision), wanted=False)
        self.model.compact_revision = revision
        assert hash_now(self.store, 0).revision == before.revision

    @rule(records=st.integers(1, 5))
    def remove_some(self, records: int) -> None:
        before = hash_now(self.store, 0)
        self.remove_some_before_deletions_are_written(records)
        assert hash_now(self.store, 0) == before

    @rule(records=st.integers(1, 5))
    def remove_some_before_deletions_are_written(self, records: int) -> None:
        self.store.compactor.compact_some(records=records)

    @rule(count=st.integers(1, 3))
    def write_deferred_deletions(self, count: int) -> None:
        self.store.write_deferred(count)

    @rule(key=KEYS, end=ENDS, back=st.integers(0, 12), slice_keys=st.integers(1, 3))
    def read(self, key: bytes, end: bytes, back: int, slice_keys: int) -> None:
        revision = max(1, self.model.revision - back)
        request = rpc.RangeRequest(key=key, range_end=end, revision=revision)
        if revision < self.model.compact_revision:
            for reading in (read_range, read_range_slices):
                try:
                    reading(self.store, request)
                except Compacted:
                    continue
                raise AssertionError(f"{reading} at {revision} behind {self.model.compact_revision}")
            return
        answer = rpc.RangeResponse.FromString(read_range(self.store, request))
        expected = self.model.range(key, end, revision)
        assert list(answer.kvs) == expected
        assert (answer.count, answer.more) == (len(expected), False)
        assert answer.header.revision == self.model.revision
        sliced = b"".join(read_range_slices(self.store, request, slice_keys=slice_keys))
        assert rpc.RangeResponse.FromString(sliced) == answer

    @rule(key=KEYS, end=ENDS, back=st.integers(0, 12), limit=st.integers(0, 4), keys_only=st.booleans())
    def read_page(self, key: bytes, end: bytes, back: int, limit: int, keys_only: bool) -> None:
        """Key counts are cached from read to read, and must stay correct after writes."""
        revision = max(1, self.model.revision - back, self.model.compact_revision)
        expected = self.model.range(key, end, revision)
        request = rpc.RangeRequest(key=key, range_end=end, revision=revision, limit=limit, keys_only=keys_only)
        page = rpc.RangeResponse.FromString(read_range(self.store, request))
        request.count_only = True
        counted = rpc.RangeResponse.FromString(read_range(self.store, request))

        assert [kv.key for kv in page.kvs] == [kv.key for kv in expected][: limit or None]
        assert (page.count, page.more) == (len(expected), 0 < limit < len(expected))
        assert (counted.count, counted.more, len(counted.kvs)) == (len(expected), False, 0)

    def searching(
        self, key: bytes, end: bytes, back: int, *, is_last: bool
    ) -> tuple[rpc.RangeRequest, rpc.RangeResponse]:
        """A search for the first or last key to be created, and its answer."""
        present, revision_max = self.model.revision, max(0, self.model.revision - back) if back else 0
        order = rpc.RangeRequest.DESCEND if is_last else rpc.RangeRequest.ASCEND
        request = rpc.RangeRequest(
            key=key, range_end=end, limit=1, sort_target=rpc.RangeRequest.CREATE, sort_order=order
        )
        request.max_create_revision = revision_max
        keys = self.model.range(key, end, 0)
        matching = [one for one in keys if one.create_revision <= (revision_max or present)]
        matching.sort(key=lambda one: one.create_revision, reverse=is_last)
        answer = rpc.RangeResponse(kvs=matching[:1], count=len(keys), more=len(matching) > 1)
        answer.header.revision = present
        return request, answer

    @rule(key=KEYS, end=ENDS, back=st.integers(0, 12), is_last=st.booleans())
    def search_by_creation(self, key: bytes, end: bytes, back: int, is_last: bool) -> None:
        request, answer = self.searching(key, end, back, is_last=is_last)
        assert rpc.RangeResponse.FromString(read_range(self.store, request)) == answer

    @rule(key=KEYS, end=ENDS, is_last=st.booleans())
    def begin_search(self, key: bytes, end: bytes, is_last: bool) -> None:
        request, answer = self.searching(key, end, 0, is_last=is_last)
        pieces = read_range_slices(self.store, request, slice_keys=1)
        self.search = answer, chain([next(pieces)], pieces)

    @rule()
    def end_search(self) -> None:
        """With whatever was written in between."""
        if self.search is not None:
            answer, pieces = self.search
            assert rpc.RangeResponse.FromString(b"".join(pieces)) == answer
        self.search = None

    @rule()
    def commit(self) -> None:
        self.store.commit()
        self.committed = Model(self.model.revision, self.model.compact_revision, dict(self.model.history))

    @rule()
    def abort(self) -> None:
        self.search = None
        self.store.abort()
        self.model = Model(self.committed.revision, self.committed.compact_revision, dict(self.committed.history))

    @rule()
    def crash(self) -> None:
        self.search = None
        self.store.close()
        self.store = Store(self.path, map_bytes=1 << 24)
        self.model = Model(self.committed.revision, self.committed.compact_revision, dict(self.committed.history))

    @invariant()
    def revisions_agree(self) -> None:
        assert self.store.revision == self.model.revision
        assert self.store.compact_revision == self.model.compact_revision
        assert self.store.compactor.removed_revision <= max(0, self.store.compact_revision)


TestStoreAgainstModel = pytest.mark.long(StoreAgainstModel.TestCase)
TestStoreAgainstModel.settings = settings(
    max_examples=60, stateful_step_count=40, deadline=None, suppress_health_check=list(HealthCheck)
)
