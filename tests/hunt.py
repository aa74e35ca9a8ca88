"""Runs a command several times while busy loops occupy all processors, which brings out races.

python -m tests.hunt --rounds 3 -- python -m pytest tests/transport
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

BUSY_LOOP = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): sum(range(100_000))"
"""Ends with its parent, also if that is killed."""


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    with ExitStack() as stack:
        for _ in range(count):
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-I", "-c", BUSY_LOOP, str(os.getpid())]))
            stack.callback(loop.kill)
        yield


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="stop after this many runs, or at the first failure")
    parser.add_argument("--loops", type=int, default=os.cpu_count(), help="default: one for each processor")
    parser.add_argument("command", nargs="+")
    arguments = parser.parse_args()
    with busy_loops(arguments.loops):
        for number in range(1, arguments.rounds + 1):
            start = time.monotonic()
            code = subprocess.call(arguments.command)
            verdict = f"{'FAILED' if code else 'passed'} in {time.monotonic() - start:.0f} s"
            print(f"round {number} of {arguments.rounds} beside {arguments.loops} busy loops: {verdict}", flush=True)  # noqa: T201
            if code:
                return code
    return 0


if __name__ == "__main__":
    sys.exit(main())
