"""Snapshots of keys with many versions, which have their own pages in the index."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.state.machine.support import apply, get, open_machine, put


@pytest.mark.long
@pytest.mark.parametrize("revisions", [40, 60, 3_000])
def test_a_snapshot_carries_every_revision_of_a_key(tmp_path: Path, revisions: int) -> None:
    """lmdb 3.0.0 crashes (SIGSEGV) when it copies an environment that has pages of fixed-size duplicates. A key has
    such pages after about 50 revisions.
    """
    source = open_machine(tmp_path / "source")
    for number in range(revisions):
        apply(source, put(b"hot", b"%d" % number))
    meta = source.prepare_snapshot()(tmp_path / "snapshot")
    target = open_machine(tmp_path / "target")

    target.install(tmp_path / "snapshot", meta)

    assert target.hash_kv(0) == source.hash_kv(0)
    assert [get(target, b"hot", revision) for revision in (2, revisions // 2, revisions + 1)] == [
        b"%d" % number for number in (0, revisions // 2 - 2, revisions - 1)
    ]
    source.close()
    target.close()
