"""`raftkv serve` whose apply thread waits while the file `DATA_DIR.late` exists."""

from __future__ import annotations

import sys
import threading
import time
from pathlib import Path

from raftkv.cli import main
from raftkv.state.machine import StateMachine

COMMAND = (sys.executable, "-m", "tests.diagnosis.doctor.late_serve")

if __name__ == "__main__":
    switch, apply = Path(sys.argv[sys.argv.index("--data-dir") + 1] + ".late"), StateMachine.apply_in_steps

    def apply_late(*arguments, **options):
        while switch.exists() and threading.current_thread() is not threading.main_thread():
            time.sleep(0.02)
        return apply(*arguments, **options)

    StateMachine.apply_in_steps = apply_late
    StateMachine.apply_small = lambda *_: (0, [], None)  # The event loop leaves all entries to the thread.
    sys.argv[1:1] = ["serve"]
    main()
