"""`raftkv serve` for tests of flags whose effect needs five minutes, or a state machine that hangs or is slow.

python -m tests.server.flags.altered_serve FLAGS
"""

from __future__ import annotations

import sys
import threading
import time

from raftkv.cli import main
from raftkv.pb.store_pb2 import CommandBatch
from raftkv.server.background.compaction import ByRevision
from raftkv.state.machine import StateMachine

COMMAND = (sys.executable, "-m", "tests.server.flags.altered_serve")
HANGING_KEY = b"this key is never applied"
SLOW_KEY = b"this key takes a second"
STEP_S = 0.01

apply_in_steps = StateMachine.apply_in_steps
slow_batches = set()


def seconds_for(entry):
    """A batch that was proposed again costs nothing, because the state machine applies only its first copy."""
    if SLOW_KEY not in entry.data:
        return 0
    batch = CommandBatch.FromString(entry.data)
    name = (batch.origin, batch.incarnation, batch.sequence)
    if name in slow_batches:
        return 0
    slow_batches.add(name)
    return entry.data.count(SLOW_KEY)


def apply_or_hang(machine, entries, *arguments, **options):
    if any(HANGING_KEY in entry.data for entry in entries):
        threading.Event().wait()
    end = time.monotonic() + sum(map(seconds_for, entries))
    while time.monotonic() < end:
        time.sleep(STEP_S)
        yield
    return (yield from apply_in_steps(machine, entries, *arguments, **options))


if __name__ == "__main__":
    ByRevision.poll_interval_s = 0.1
    StateMachine.apply_in_steps = apply_or_hang
    sys.argv[1:1] = ["serve"]
    main()
