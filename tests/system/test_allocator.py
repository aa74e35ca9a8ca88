"""`system.allocator`: memory for messages of medium size is reused."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
from resource import RUSAGE_SELF, getrusage
from raftkv.system.allocator import give_large_blocks_back

def use_four_megabytes():
    blocks = [bytes(100_000) for _ in range(40)]

give_large_blocks_back()
use_four_megabytes()
before = getrusage(RUSAGE_SELF).ru_minflt
for _ in range(100):
    use_four_megabytes()
print(getrusage(RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.long
def test_freed_blocks_are_used_again() -> None:
    """If the memory went back to the operating system each time, there would be 50,000 page faults."""
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)

    assert int(output) < 1000


@pytest.mark.long
def test_closed_watches_are_freed_without_a_garbage_collection(tmp_path):
    """Many open connections make a collection long, so they get frozen, and their cycles would stay forever."""
    command = [sys.executable, "-m", "tests.server.background.closed_watches", str(tmp_path)]

    done = subprocess.run(command, capture_output=True, text=True, timeout=120)

    assert done.returncode == 0, (done.stdout, done.stderr)


_PINNED = """
import os, sys
from raftkv.system.allocator import SmallObjects, trim
from tests.rigs.gauges import heap_bytes
objects, before, older = SmallObjects(), heap_bytes(os.getpid()), [bytes(100) for _ in range(1000)]
objects.use_malloc(sys.argv[1] == "True")
survivors = [bytes(100) for _ in range(400_000)][::2000]
del older
objects.use_malloc(False)
del survivors[::2]
trim()
print(heap_bytes(os.getpid()) - before)
"""


@pytest.mark.parametrize("uses_malloc", [True, False])
def test_a_few_survivors_keep_the_memory_of_small_objects_only_in_pythons_arenas(uses_malloc: bool) -> None:
    environment = os.environ | {"PYTHONMALLOC": "pymalloc"}
    command = [sys.executable, "-c", _PINNED, str(uses_malloc)]

    kept_bytes = int(subprocess.check_output(command, env=environment, cwd=Path(__file__).parents[2]))

    assert (kept_bytes < 10 << 20) == uses_malloc
