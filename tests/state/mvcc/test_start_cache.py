"""A start with a cache builds the same index as one without, and finds the same damage.

The start cache is a saved copy of the index, and a *renewal* writes it again. `batch` builds a log entry from
commands.
"""

from __future__ import annotations

import logging
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.errors import CorruptionError, StorageError
from raftkv.state.mvcc.cache_renewal import CacheRenewal, RenewalReason
from raftkv.state.mvcc.environment import DATA_FILE, CopyAbortedError
from raftkv.state.mvcc.hashing import check_committed
from raftkv.state.mvcc.indexing import check_and_index
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.state.mvcc.start_cache import CACHE_FILE, DRAFT_FILE
from raftkv.state.mvcc.store import Store
from tests.state.machine.support import batch, open_machine, put

pytestmark = [pytest.mark.long, pytest.mark.each_python]

USED = "has saved the decoding"
OLD = b"an old value"


def open_store(path: Path) -> Store:
    store = Store(path, map_bytes=64 << 20)
    store.enable_long_keys()
    return store


def write(store: Store, rng: random.Random, count: int, *, long_share: float = 0.0) -> None:
    for _ in range(count):
        key = b"long" * 200 + b"%d" % rng.randrange(3) if rng.random() < long_share else b"k%d" % rng.randrange(200)
        if rng.random() < 0.2 and store.latest(key):
            store.delete(key, 0)
        else:
            store.put(key, rng.randbytes(rng.choice([0, 1900, 1900, 1900, 1900, 5000])), 0)
        store.end_write()
    store.commit()


def compact(store: Store, revision: int, *, slices: int = sys.maxsize) -> None:
    store.compact_to(revision)
    while slices and store.compactor.compact_some(records=20):
        slices -= 1
    store.commit()


def renewal(store: Store) -> Callable[[], None]:
    return CacheRenewal(store, records_min=1).prepare()


def index_of(state: Path, *, with_cache: bool) -> list[list[tuple[bytes, bytes]]] | None:
    """All databases of the index; None if the start is refused. The cache stays in `state`."""
    scratch = state / "scratch"
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir()
    if with_cache:
        os.link(state / CACHE_FILE, scratch / CACHE_FILE)
    try:
        memory = check_and_index(state / DATA_FILE, scratch, data_bytes=1 << 20)
    except CorruptionError:
        return None
    assert memory is not None
    with closing(memory), memory.env.begin() as txn:
        return [list(txn.cursor(one)) for one in (memory.short_keys, memory.long_index, memory.long_order)]


def flip(path: Path, offset: int, bit: int = 0) -> None:
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1 << bit]), offset)


def damage_old_value(state: Path) -> None:
    flip(state / DATA_FILE, (state / DATA_FILE).read_bytes().index(OLD))


@pytest.fixture(autouse=True)
def _with_info(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A closed store with a cache, which was written while the store changed."""
    path, rng = tmp_path_factory.mktemp("cached"), random.Random(1)
    with closing(open_store(path)) as store:
        store.put(b"old", OLD, 0)
        store.end_write()
        write(store, rng, 100, long_share=0.1)
        write(store, rng, 2_400)
        renew = renewal(store)
        for _ in range(4):
            write(store, rng, 10)
        renew()
    with PageFile(path / DATA_FILE) as file:
        os.truncate(path / DATA_FILE, file.used_bytes)
    return path


@pytest.fixture
def state(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "state")


@pytest.fixture
def store(state: Path) -> Iterator[Store]:
    with closing(open_store(state)) as opened:
        yield opened


@pytest.mark.parametrize("seed", range(3))
def test_an_old_cache_follows_writes_and_unfinished_compactions(state, seed, caplog) -> None:
    rng = random.Random(seed)
    for _ in range(8):
        with closing(open_store(state)) as store:
            write(store, rng, rng.randrange(60), long_share=0.05)
            compact(store, max(1, store.compact_revision) + rng.randrange(1, 120), slices=rng.randrange(12))

        assert index_of(state, with_cache=True) == index_of(state, with_cache=False) is not None
    assert caplog.text.count(USED) == 16


def test_a_cached_key_that_has_left_no_record_disappears(store, state, caplog) -> None:
    compact(store, store.revision)
    for number in range(1_500):  # These stay, so that most groups do.
        store.put(b"new%d" % number, bytes(1900), 0)
        store.end_write()
    store.commit()
    renewal(store)()
    store.delete(b"old", 0)
    store.end_write()
    write(store, random.Random(2), 1)
    compact(store, store.revision)
    store.close()
    caplog.clear()

    found = index_of(state, with_cache=True)

    assert found == index_of(state, with_cache=False) is not None
    assert b"old" not in dict(found[0])
    assert USED in caplog.text


def test_a_flipped_bit_in_the_database_has_the_same_result_with_a_cache(state) -> None:
    rng, data, refused = random.Random(1), state / DATA_FILE, 0
    for _ in range(24):
        offset, bit = (
            rng.randrange(0, data.stat().st_size, 4096) + rng.randrange(rng.choice([24, 4096])),
            rng.randrange(8),
        )
        flip(data, offset, bit)
        found = index_of(state, with_cache=True)
        assert found == index_of(state, with_cache=False), (offset, bit)
        flip(data, offset, bit)
        refused += found is None
    assert refused > 8


@pytest.mark.parametrize("share", [0.0, 0.5, 0.95, 0.99999])
@pytest.mark.parametrize("damage", [flip, os.truncate])
def test_a_damaged_cache_is_deleted(state, share, damage, caplog) -> None:
    expected = index_of(state, with_cache=False)
    damage(state / CACHE_FILE, int(share * (state / CACHE_FILE).stat().st_size))

    assert index_of(state, with_cache=True) == expected
    assert "is not used" in caplog.text
    assert not (state / "scratch" / CACHE_FILE).exists()


@pytest.mark.parametrize(("change", "is_used"), [("", True), ("lmdb.version = lambda **_: (0, 9, 1)", False)])
def test_only_the_same_version_of_lmdb_uses_a_cache(state, change, is_used) -> None:
    program = f"""import lmdb, pathlib, sys
{change}
from raftkv.state.mvcc.start_cache import read_cache
read_cache(pathlib.Path(sys.argv[1]))"""

    done = subprocess.run([sys.executable, "-c", program, state], capture_output=True, text=True, check=False)

    assert (done.returncode == 0, "another format" in done.stderr) == (is_used, not is_used), done.stderr


@pytest.mark.parametrize("own_values", [(), (b"1",), (b"2", b"1"), (b"2", b"1", b"3")])
def test_the_cache_of_a_later_or_diverged_copy_gives_no_wrong_entry(original, state, tmp_path, own_values) -> None:
    other = shutil.copytree(original, tmp_path / "other")
    for path, values in ((state, own_values), (other, (b"1", b"2"))):
        with closing(open_store(path)) as store:
            for value in values:
                store.put(b"diverged", value, 0)
                store.end_write()
            store.commit()
            if path == other:
                renewal(store)()
    shutil.copyfile(other / CACHE_FILE, state / CACHE_FILE)

    assert index_of(state, with_cache=True) == index_of(state, with_cache=False) is not None


def test_a_rollback_uses_the_cache(store, caplog) -> None:
    compact(store, 150)
    expected = check_committed(store, store.revision, records_min=sys.maxsize)()
    store.put(b"undone", b"", 0)
    store.end_write()
    caplog.clear()

    store.abort()

    assert check_committed(store, store.revision, records_min=sys.maxsize)() == expected
    assert USED in caplog.text


def test_a_renewal_does_not_seal_damage(store, state) -> None:
    before = (state / CACHE_FILE).read_bytes()
    damage_old_value(state)

    with pytest.raises(CorruptionError, match="set hash"):
        renewal(store)()

    assert (state / CACHE_FILE).read_bytes() == before
    assert not (state / DRAFT_FILE).exists()


def test_a_renewal_does_not_keep_a_wrong_index_or_blame_the_file(store) -> None:
    store.begin()
    store.index_txn.delete(b"old", db=store.environment.index.short_keys)
    store.commit()

    with pytest.raises(StorageError, match="index in memory does not match") as raised:
        renewal(store)()

    assert not isinstance(raised.value, CorruptionError)


def test_closing_the_store_aborts_a_renewal(state, tmp_path, monkeypatch) -> None:
    hanging = tmp_path / "python"
    hanging.write_text("#!/bin/sh\nexec sleep 100\n")
    hanging.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(hanging))
    store = open_store(state)
    renew = renewal(store)
    closer = threading.Timer(0.1, store.environment.close)
    closer.start()

    with pytest.raises(CopyAbortedError):
        renew()

    closer.join()
    assert not (state / DRAFT_FILE).exists()


def test_a_renewal_survives_a_sigterm_before_its_process_has_imported_raftkv(store, state, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import signal; signal.raise_signal(signal.SIGTERM)")
    monkeypatch.syspath_prepend(tmp_path)
    (state / CACHE_FILE).unlink()

    renewal(store)()

    assert (state / CACHE_FILE).exists()
    assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, ())


def test_the_cache_is_due_after_many_writes_and_after_a_compaction(store, state) -> None:
    cache = CacheRenewal(store, records_min=100)
    assert cache.is_due()
    cache.prepare()()
    write(store, random.Random(3), 100)
    assert not cache.is_due()

    compact(store, 300, slices=1)
    assert not cache.is_due()
    compact(store, 301)
    assert cache.is_due()


def test_a_cache_is_missing_after_a_start_without_it_and_after_its_deletion(state) -> None:
    (state / CACHE_FILE).unlink()
    with closing(open_store(state)) as store:
        cache = CacheRenewal(store, records_min=100)
        assert cache.need() is RenewalReason.MISSING
        cache.prepare()()
        assert cache.need() is None
        write(store, random.Random(3), 300)
        assert cache.need() is RenewalReason.OUTDATED

        (state / CACHE_FILE).unlink()

        assert cache.need() is RenewalReason.MISSING


@pytest.mark.parametrize(("revision", "need"), [(300, RenewalReason.OUTDATED), (1_300, RenewalReason.MISSING)])
def test_only_a_large_compaction_hurries_the_renewal(store, revision, need) -> None:
    cache = CacheRenewal(store, records_min=100)
    cache.prepare()()

    compact(store, revision)

    assert cache.need() is need


def test_a_burst_that_makes_a_store_large_does_not_hurry_its_first_cache(state) -> None:
    (state / CACHE_FILE).unlink()
    with closing(open_store(state)) as store:
        cache = CacheRenewal(store, records_min=2_600)
        assert cache.need() is None

        write(store, random.Random(3), 100)

        assert cache.need() is RenewalReason.OUTDATED


def test_a_small_store_loses_its_cache(store, state) -> None:
    compact(store, store.revision)

    assert not CacheRenewal(store, records_min=1_000).is_due()
    assert not (state / CACHE_FILE).exists()


@pytest.mark.parametrize("way", ["defragmentation", "snapshot"])
def test_a_new_data_file_replaces_the_cache(tmp_path, way) -> None:
    with closing(open_machine(tmp_path / "state", cache_records_min=100)) as machine:
        machine.apply([batch(1, *(put(b"%d" % number, bytes(500)) for number in range(100)))])
        machine.commit()
        machine.prepare_start_cache()()
        assert machine.prepare_start_cache() is None

        if way == "snapshot":
            machine.install(tmp_path / "snapshot", machine.prepare_snapshot()(tmp_path / "snapshot"))
        else:
            machine.defragment()

        assert not (tmp_path / "state" / CACHE_FILE).exists()
        machine.prepare_start_cache()()
        assert (tmp_path / "state" / CACHE_FILE).exists()


# --- the comparison of members ----------------------------------------------------------------------------------------


@pytest.fixture(params=["child", "lookups", "failing child"])
def check(request, store, monkeypatch) -> Callable[[], object]:
    if request.param == "failing child":
        monkeypatch.setattr(sys, "executable", shutil.which("false"))
    records_min = sys.maxsize if request.param == "lookups" else 1
    return lambda: check_committed(store, store.revision, records_min=records_min)()


def test_a_comparison_finds_a_damaged_value_in_a_cached_group(check, store, state) -> None:
    assert check() == check_committed(store, store.revision, records_min=sys.maxsize)()
    damage_old_value(state)

    with pytest.raises(CorruptionError):
        check()


@pytest.fixture
def _without_exit_statuses() -> Iterator[None]:
    """A member inherits this from an application or a supervisor that avoids zombies."""
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    yield
    signal.signal(signal.SIGCHLD, before)


@pytest.mark.usefixtures("_without_exit_statuses")
@pytest.mark.parametrize("program", [sys.executable, shutil.which("false")], ids=["finished", "failed"])
def test_a_comparison_finds_damage_if_sigchld_is_ignored(store, state, program, monkeypatch) -> None:
    monkeypatch.setattr(sys, "executable", program)
    damage_old_value(state)

    with pytest.raises(CorruptionError):
        check_committed(store, store.revision, records_min=1)()


def test_the_hash_of_a_comparison_does_not_depend_on_the_progress_of_compaction(store) -> None:
    hashes = set()
    compact(store, 2_000, slices=0)
    while True:
        hashes.add(check_committed(store, store.revision, records_min=sys.maxsize)())
        has_more = store.compactor.compact_some(records=300)
        store.commit()
        if not has_more:
            break

    assert hashes == {check_committed(store, store.revision, records_min=1)()}
