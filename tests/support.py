"""Helpers for tests of several packages: free ports, waiting for a condition, copies of data directories, directories
in memory.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.lab.cluster.ports import hold_ports, port_of

WAIT_S = 20.0
PROGRAM_S = 120.0
"""Timeout for large programs of other projects, several at once on few processors."""

MAY_FORK = ("-W", "ignore:This process:DeprecationWarning")
"""Allows Python to fork while the test's own threads run, which causes a warning since 3.12."""

SHARED_MEMORY = Path("/dev/shm")
SHARED_MEMORY_FREE_BYTES_MIN = 1 << 30


def free_port() -> int:
    """A free port on loopback that no other program gets until this process ends."""
    (holder,) = hold_ports(1)
    port = port_of(holder)
    holder.detach()  # The socket stays open. A server can listen on its port nevertheless.
    return port


async def eventually(condition: Callable[[], object], timeout_s: float = WAIT_S) -> None:
    """Wait until the condition holds. Raises TimeoutError."""
    async with asyncio.timeout(timeout_s):
        while not condition():  # noqa: ASYNC110 - any condition, not only what somebody signals
            await asyncio.sleep(0.005)


def wait_for(condition: Callable[[], object], what: str = "the condition", *, timeout_s: float = PROGRAM_S) -> None:
    """Wait until the condition holds. Raises TimeoutError."""
    start = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - start
        if waited_s > timeout_s:
            raise TimeoutError(f"waited {timeout_s:g} s for {what}")
        time.sleep(0.01 if waited_s < 5 else 0.1)


def moved_clock(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Returns a function that moves the running loop's clock forward by some seconds, so that timers due by then run at
    once.
    """
    loop = asyncio.get_running_loop()
    clock, ahead_s = loop.time, 0.0

    def pass_time(seconds: float) -> None:
        nonlocal ahead_s
        ahead_s += seconds

    monkeypatch.setattr(loop, "time", lambda: clock() + ahead_s)
    return pass_time


def copy_data_dir(source: Path, target: Path) -> None:
    """Copy a data directory, or a part of it, without its preallocated space, which is most of a new node's log and
    state.
    """
    subprocess.run(["cp", "--recursive", "--sparse=always", str(source), str(target)], check=True)


@contextmanager
def memory_directory(prefix: str) -> Iterator[Path]:
    """A temporary directory for tests that do not depend on syncing: in memory if there is enough of it."""
    has_room = SHARED_MEMORY.is_dir() and shutil.disk_usage(SHARED_MEMORY).free > SHARED_MEMORY_FREE_BYTES_MIN
    with tempfile.TemporaryDirectory(prefix=prefix, dir=SHARED_MEMORY if has_room else None) as name:
        yield Path(name)
