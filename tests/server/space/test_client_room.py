"""The memory that a limit leaves for clients.

The *headroom* is the part of the limit that stays unused.
"""

from __future__ import annotations

import gc
import resource
from pathlib import Path

import pytest

from raftkv.server.space.client_room import ClientRoom
from raftkv.state.mvcc.memory_index import MemoryIndex


def room_mib(directory: Path, *, limit: int, anonymous: int, index: int = 0, data: int = 0, used: int = 0) -> int:
    sizes = {"VmData": data, "RssAnon": anonymous, "RssFile": 5000, "RssShmem": 0}
    (directory / "status").write_text("".join(f"{name}:\t{size << 10:8} kB\n" for name, size in sizes.items()))
    return ClientRoom(lambda: limit << 20, directory / "status", lambda: index << 20)(used << 20).size_bytes >> 20


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ({"limit": 1000, "anonymous": 50}, 836),
        ({"limit": 256, "anonymous": 50}, 144),
        ({"limit": 1000, "anonymous": 200, "index": 300}, 400),
        ({"limit": 1000, "anonymous": 700, "used": 500}, 700),
        ({"limit": 100, "anonymous": 90}, 16),
    ],
    ids=["idle", "small limit", "busy with an index", "clients hold some", "too small"],
)
def test_clients_get_what_the_node_and_the_headroom_leave(tmp_path: Path, sizes: dict[str, int], expected: int) -> None:
    assert room_mib(tmp_path, **sizes) == expected


def test_a_limit_of_the_data_segment_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (600 << 20, 600 << 20))

    assert room_mib(tmp_path, limit=8000, anonymous=50, data=200) == 340


def test_a_system_without_proc_assumes_an_idle_node(tmp_path: Path) -> None:
    assert ClientRoom(lambda: 1000 << 20, tmp_path / "missing", lambda: 0)(0).size_bytes == 836 << 20


def test_the_index_counts_after_its_map_has_grown_and_until_it_is_closed(tmp_path: Path) -> None:
    room = ClientRoom(lambda: 1000 << 20, tmp_path / "missing")
    gc.collect()  # Earlier tests can have left an index.
    before = room(0).size_bytes
    index = MemoryIndex(tmp_path, data_bytes=16 << 20)
    index.add([(b"%0400d" % number, bytes(48)) for number in range(20_000)], [])

    index.grow_for(1 << 30)

    assert room(0).size_bytes < before - 8_000_000
    index.close()
    assert room(0).size_bytes >= before
