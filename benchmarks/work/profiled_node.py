"""Run `raftkv serve`, and count its work in a file that another process can read at any moment.

python -m benchmarks.work.profiled_node DIRECTORY serve …
"""

from __future__ import annotations

import mmap
import os
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import CodeType, FrameType
from typing import Final

PACKAGES: Final = ("net", "server", "node", "raft", "transport", "storage", "state", "pb", "other")
COUNTERS: Final = (*PACKAGES, "passes", "messages")
"""The Python calls of each package, the passes through the node, and the Raft messages that were sent."""
TOTALS: Final = {"calls": "Python calls", "passes": "passes", "system_calls": "system calls", "messages": "messages"}
TICKS: Final = (
    "Ticker._run",
    "Ticker.take",
    "Ticker.plan",
    "Node._tick",
    "Node._check_health_and_peers",
    "Node._spare_ticks",
)
"""The work of these functions depends on the time that has passed. It is counted apart, in a second set of counters."""
PASS: Final = "Node._advance"
SEND: Final = "PeerTransport.send"


def counters_of(directory: Path, pid: int) -> memoryview:
    with (directory / f"{pid}.counters").open("a+b") as file:
        file.truncate(2 * 8 * len(COUNTERS))
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")


def _place_of(code: CodeType) -> int:
    package = code.co_filename.rpartition("/raftkv/")[2].partition("/")[0]
    return PACKAGES.index(package if package in PACKAGES else "other")


def profiler(counters: memoryview) -> Callable[[FrameType, str, object], None]:
    """Return a function for `sys.setprofile`. A generator counts as one call each time that it continues."""
    places: dict[CodeType, int] = {}
    ticks: dict[int, FrameType] = {}
    passes, messages = COUNTERS.index("passes"), COUNTERS.index("messages")

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            code, thread = frame.f_code, threading.get_ident()
            if code.co_qualname in TICKS:
                ticks.setdefault(thread, frame)
            first = len(COUNTERS) if thread in ticks else 0
            if (place := places.get(code)) is None:
                place = places[code] = _place_of(code)
            counters[first + place] += 1
            if code.co_qualname == PASS:
                counters[first + passes] += 1
            elif code.co_qualname == SEND:
                counters[first + messages] += len(frame.f_locals["messages"])
        elif event == "return" and ticks and ticks.get(threading.get_ident()) is frame:
            del ticks[threading.get_ident()]

    return count


def main() -> None:
    import raftkv.server.server  # noqa: F401 - imports would take several times as long under the profiler
    from raftkv import cli

    count = profiler(counters_of(Path(sys.argv.pop(1)), os.getpid()))
    threading.setprofile(count)
    sys.setprofile(count)
    cli.main()


if __name__ == "__main__":
    main()
