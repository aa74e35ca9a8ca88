"""LMDB's rules for readers, a growing map, and processes that die.

A response is *wanted* if a client of this member waits for it.
"""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys
import threading
from pathlib import Path
from types import ModuleType

import lmdb
import pytest

from raftkv.errors import ConfigError, CorruptionError, ResourceExhausted
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.environment import VIEWS_MAX, Environment
from raftkv.state.mvcc.lmdb_library import READERS_MAX, check_host
from raftkv.state.mvcc.store import Store


def test_the_database_map_grows_only_when_all_readers_have_ended(tmp_path: Path) -> None:
    environment = Environment(tmp_path, map_bytes=1 << 20)
    reader = environment.reader()
    grown = threading.Event()

    def grow() -> None:
        environment.grow()
        grown.set()

    thread = threading.Thread(target=grow)
    thread.start()
    assert not environment.grow_if_half_full()
    assert not grown.wait(0.05)
    reader.close()
    thread.join()

    assert environment.map_bytes == 2 << 20
    environment.close()


def test_the_database_map_is_at_least_twice_the_file(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=1 << 26)
    meta.put(store, b"big", b"x" * (5 << 20))
    store.commit()
    store.close()

    store = Store(tmp_path, map_bytes=1 << 20)

    assert store.environment.map_bytes >= 10 << 20
    assert meta.get(store, b"big") == b"x" * (5 << 20)
    store.close()


def test_closing_a_database_reader_twice_is_harmless(tmp_path: Path) -> None:
    environment = Environment(tmp_path, map_bytes=1 << 20)
    first, second = environment.reader(), environment.reader()

    first.close()
    first.close()

    assert not environment.grow_if_half_full()
    second.close()
    environment.close()


def test_long_reads_over_the_limit_are_refused_before_the_store_runs_out_of_readers(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=1 << 20)
    views = [store.reader() for _ in range(VIEWS_MAX)]

    with pytest.raises(ResourceExhausted, match="too many requests"):
        store.reader()
    meta.put(store, b"k", b"v")
    store.commit()
    assert meta.get(store, b"k") == b"v"

    views.pop().close()
    store.reader().close()
    for view in views:
        view.close()
    store.close()


@pytest.mark.long
def test_a_reader_table_filled_by_other_processes_is_a_request_error(tmp_path: Path) -> None:
    environment = Environment(tmp_path, map_bytes=1 << 20)
    others = [environment.reader() for _ in range(VIEWS_MAX - 1)]
    command = [sys.executable, "-c", CHILD, str(tmp_path), str(READERS_MAX - len(others))]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == "reading\n"

        with pytest.raises(ResourceExhausted, match="too many requests"):
            environment.view()

        child.kill()
    environment.clear_stale_readers()
    environment.view().close()
    for other in others:
        other.close()
    environment.close()


CHILD = """
import lmdb, sys, time
environment = lmdb.open(sys.argv[1], map_size=1 << 20, max_dbs=8)
transactions = [environment.begin() for _ in range(int((sys.argv + ["1"])[2]))]
print("reading", flush=True)
time.sleep(60)
"""


@pytest.mark.long
def test_the_next_commit_frees_the_slot_of_a_killed_reader(tmp_path: Path) -> None:
    """A stale slot would keep all pages that were freed since."""
    store = Store(tmp_path, map_bytes=1 << 20)
    meta.put(store, b"a", b"1")
    store.commit()
    with subprocess.Popen([sys.executable, "-c", CHILD, str(tmp_path)], stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"reading\n"
        child.send_signal(signal.SIGKILL)

    meta.put(store, b"a", b"2")
    store.commit()

    assert store.environment.clear_stale_readers() == 0
    store.close()


WRITER = """
import os, sys
from pathlib import Path
from raftkv.state.mvcc import commands, meta
from raftkv.state.mvcc.store import Store
from raftkv.pb import rpc_pb2 as rpc

store = Store(Path(sys.argv[1]), map_bytes=1 << 24)
while True:
    commands.put(store, rpc.PutRequest(key=b"k%d" % (store.revision % 50), value=b"v" * 500), wanted=False)
    if store.revision % 20 == 0:
        meta.put(store, b"applied", b"%d" % store.revision)
        store.commit()
        os.write(1, b"%d\\n" % store.revision)
"""


@pytest.mark.long
def test_a_killed_writer_leaves_the_last_commit_complete(tmp_path: Path) -> None:
    """After repeated kills, data and records are of one commit, and no reported commit is lost."""
    reported = 0
    for _ in range(4):
        with subprocess.Popen([sys.executable, "-c", WRITER, str(tmp_path)], stdout=subprocess.PIPE) as child:
            assert child.stdout is not None
            for line in (child.stdout.readline() for _ in range(15)):
                reported = int(line)
            child.send_signal(signal.SIGKILL)
        store = Store(tmp_path, map_bytes=1 << 24)
        assert store.revision >= reported
        assert meta.get(store, b"applied") == b"%d" % store.revision
        assert store.txn.stat(store.environment.revisions)["entries"] == store.revision - 1
        assert store.latest(b"k%d" % ((store.revision - 1) % 50)) is not None
        store.close()


def test_a_truncated_database_file_is_never_mapped(tmp_path: Path) -> None:
    store = Store(tmp_path, map_bytes=1 << 24)
    meta.put(store, b"big", b"x" * (1 << 20))
    store.commit()
    store.close()
    os.truncate(tmp_path / "data.mdb", 5 * 4096)

    with pytest.raises(CorruptionError, match="truncated"):
        Store(tmp_path, map_bytes=1 << 24)


OPEN = """
import sys
from pathlib import Path
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.store import Store

store = Store(Path(sys.argv[1]), map_bytes=1 << 20)
meta.put(store, b"k", b"v")
store.commit()
store.close()
"""


@pytest.mark.long
def test_the_database_file_has_the_format_of_lmdb_0_9(tmp_path: Path) -> None:
    command = [sys.executable, "-c", OPEN, str(tmp_path)]

    subprocess.run(command, env=os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}, check=True)

    store = Store(tmp_path, map_bytes=1 << 20)
    assert meta.get(store, b"k") == b"v"
    store.close()


@pytest.mark.parametrize(
    ("module", "name", "value", "processor"),
    [(struct, "calcsize", lambda _: 4, "32-bit little-endian"), (sys, "byteorder", "big", "64-bit big-endian")],
)
def test_a_host_of_another_byte_order_or_word_size_is_refused(
    monkeypatch: pytest.MonkeyPatch, module: ModuleType, name: str, value: object, processor: str
) -> None:
    check_host()
    monkeypatch.setattr(module, name, value)

    with pytest.raises(ConfigError, match=f"a node does not run on a {processor} processor"):
        check_host()


def test_an_lmdb_build_without_copies_of_a_transaction_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb, "version", lambda *, subpatch: (0, 9, 31, 0) if subpatch else (0, 9, 31))

    with pytest.raises(ConfigError, match="this build of py-lmdb uses the system's LMDB"):
        check_host()
