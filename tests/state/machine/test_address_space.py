"""Under `ulimit -v`, the maps of a store follow the sizes of its data and its index.

`upkeep` does the state machine's deferred work, such as compaction.
"""

from __future__ import annotations

import resource
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.state.mvcc.memory_maps import maps_of
from tests.state.machine.support import apply, open_machine, put

MIB = 1 << 20
OPEN_WITHOUT_ROOM = """
import pathlib, resource, sys
from raftkv.state.mvcc.environment import Environment
used = int(pathlib.Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
environment = Environment(pathlib.Path(sys.argv[1]), map_bytes=1 << 20)
resource.setrlimit(resource.RLIMIT_AS, (used + (64 << 20),) * 2)
for _ in range(100):
    environment.grow()
"""


def mapped_bytes(state: Path) -> int:
    return sum(size for name in (state / "data.mdb", "/memfd:raftkv-index (deleted)") for _, size in maps_of(name))


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "key_bytes", "value_bytes"), [(1, 8, 500_000), (100, 400, 0)], ids=["values", "keys"]
)
def test_a_store_grows_and_starts_again_in_a_small_address_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int, key_bytes: int, value_bytes: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (32 * MIB, 32 * MIB))
    before = mapped_bytes(tmp_path)
    with closing(open_machine(tmp_path)) as machine:
        machine.upkeep.do_some()
        for batch in range(40):
            apply(
                machine, *(put((b"%d/%d" % (one, batch)).ljust(key_bytes), bytes(value_bytes)) for one in range(count))
            )
            machine.commit(is_routine=True)
        stored, running_bytes = machine.hash_kv(), mapped_bytes(tmp_path)

    with closing(open_machine(tmp_path)) as machine:
        assert machine.hash_kv() == stored
        assert max(running_bytes, mapped_bytes(tmp_path)) - before < 32 * MIB


@pytest.mark.long
def test_the_error_names_the_limit_of_the_address_space(tmp_path: Path) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", OPEN_WITHOUT_ROOM, tmp_path], capture_output=True, text=True, timeout=60
    )

    assert "ulimit -v" in ended.stderr.splitlines()[-1]
