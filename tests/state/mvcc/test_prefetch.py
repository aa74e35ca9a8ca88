"""Compaction asks the kernel for the pages that it will need, and only for those.

`upkeep` does the state machine's deferred work, such as compaction.
"""

import os
import random

import lmdb
import pytest

from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.state.mvcc.prefetch import fetch_records
from tests.state.machine.support import apply, compact, open_machine, put

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
KEYS = [b"key %05d" % number for number in range(3000)]


@pytest.fixture
def requests(monkeypatch):
    """The page numbers of each request to the kernel."""
    found = []

    def advise(_descriptor, offset, size, _advice):
        found.append(range(offset // PAGE_BYTES, (offset + size) // PAGE_BYTES))

    monkeypatch.setattr(os, "posix_fadvise", advise, raising=False)
    monkeypatch.setattr(os, "POSIX_FADV_WILLNEED", 3, raising=False)
    return found


def written(directory, value_of):
    with lmdb.open(str(directory), max_dbs=2, map_size=1 << 28) as environment, environment.begin(write=True) as txn:
        values = environment.open_db(b"values", txn=txn)
        for number, key in enumerate(KEYS):
            txn.put(key, value_of(number), db=values)
    return directory / DATA_FILE


def leaves_of(directory):
    with PageFile(directory / DATA_FILE) as file:
        return file.subtrees()[b"values"].leaf_pages


def pages_of(path, requests):
    data = path.read_bytes()
    return [data[number * PAGE_BYTES : (number + 1) * PAGE_BYTES] for request in requests for number in request]


@pytest.mark.long
@pytest.mark.parametrize("step", [1, 500])
def test_the_leaves_of_the_keys_are_fetched(tmp_path, requests, step):
    path = written(tmp_path, lambda number: (b"value %05d" % number).ljust(PAGE_BYTES // 10))

    fetch_records(path, b"values", KEYS[::step], with_large_values=False)

    pages, wanted = pages_of(path, requests), [b"value %05d" % number for number in range(0, len(KEYS), step)]
    fetched = b"".join(pages)
    assert all(value in fetched for value in wanted)
    assert len(pages) == min(len(wanted), leaves_of(tmp_path))
    assert len(requests) < 20, "neighbours share a request"


def test_the_first_pages_of_large_values_are_fetched(tmp_path, requests):
    path = written(tmp_path, lambda number: (b"value %05d" % number).ljust(0 if number % 2 else PAGE_BYTES))

    fetch_records(path, b"values", sorted([*KEYS[::7], b"a", b"key 00002 is missing", b"z"]), with_large_values=True)

    beginnings = [page[16:27] for page in pages_of(path, requests) if page[16:21] == b"value"]
    assert beginnings == [b"value %05d" % number for number in range(0, len(KEYS), 14)]


@pytest.mark.long
def test_a_damaged_or_missing_file_causes_no_error(tmp_path, requests):
    path = written(tmp_path, lambda number: bytes(0 if number % 100 else PAGE_BYTES))
    data, rng = path.read_bytes(), random.Random(1)
    for _ in range(300):
        damaged = bytearray(data)
        for _ in range(30):
            damaged[rng.randrange(2 * PAGE_BYTES, len(data))] = rng.randrange(256)
        path.write_bytes(damaged)
        fetch_records(path, b"values", KEYS[::20], with_large_values=True)
    fetch_records(tmp_path / "missing", b"values", KEYS, with_large_values=True)

    assert max(request.stop for request in requests) <= len(data) // PAGE_BYTES


@pytest.mark.long
def test_compaction_fetches_the_pages_of_small_values(tmp_path, requests):
    machine = open_machine(tmp_path)
    while machine.upkeep.do_some():
        pass
    apply(machine, *(put(b"k", b"value %05d" % number + bytes(200)) for number in range(2000)))
    apply(machine, compact(machine.revision))
    machine.commit()
    requests.clear()

    while machine.upkeep.do_some():
        pass

    fetched = b"".join(pages_of(tmp_path / DATA_FILE, requests))
    machine.close()
    assert all(b"value %05d" % number in fetched for number in range(1999))
