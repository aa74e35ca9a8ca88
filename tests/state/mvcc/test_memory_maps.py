"""Core dumps leave out the large, sparse maps of the index and of the data file."""

import re
import sys
from pathlib import Path

import pytest

from raftkv.state.mvcc.environment import DATA_FILE, Environment
from raftkv.state.mvcc.memory_index import MemoryIndex

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the advice of a map")

INDEX = "/memfd:raftkv-index (deleted)"


def are_excluded(name):
    maps = re.findall(rf" {re.escape(str(name))}\n.*?VmFlags:(.*?)\n", Path("/proc/self/smaps").read_text(), re.DOTALL)
    return {"dd" in flags.split() for flags in maps}


def test_the_index_stays_out_of_core_dumps_when_its_map_grows(tmp_path, monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)  # As in portable builds of Python.
    index = MemoryIndex(tmp_path, data_bytes=1 << 20)
    assert are_excluded(INDEX) == {True}

    index.grow_for(1 << 24)

    assert are_excluded(INDEX) == {True}
    index.env.close()


def test_the_data_file_stays_out_of_core_dumps_when_its_map_grows_and_when_it_is_opened_again(tmp_path):
    data = (tmp_path / DATA_FILE).resolve()
    for _ in range(2):
        environment = Environment(tmp_path, map_bytes=1 << 20)
        assert are_excluded(data) == {True}

        environment.grow()

        assert are_excluded(data) == {True}
        environment.close()
