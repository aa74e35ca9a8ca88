"""Reading the changes of a large revision.

`growth` measures how many times as long ten times the work takes. A response is *wanted* if a client of this member
waits for it.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.store import Store
from tests.growth.cost import RATIO_MAX, growth
from tests.state.mvcc.support import apply_delete


@pytest.mark.long
def test_reading_one_deletion_of_many_keys_takes_linear_time(tmp_path_factory: pytest.TempPathFactory) -> None:
    def prepare(keys: int) -> Callable[[], object]:
        store = Store(tmp_path_factory.mktemp("store"), map_bytes=64 << 20)
        first = store.revision + 1
        for number in range(keys):
            store.put(b"%08d" % number, b"", 0)
        store.end_write()
        apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0"), wanted=False)

        def read() -> None:
            reader = ChangeReader(first)
            while reader.revision <= store.revision:
                reader.read(store, records=20, size=1 << 20, previous=False)
            store.close()

        return read

    assert growth(prepare, 2_000) < RATIO_MAX
