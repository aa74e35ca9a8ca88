"""The command of a lock does not begin if its guard dies between fork and exec.

The *guard* is the process that runs the command of `raftkv lock`, and ends it when the lock is lost.
"""

import subprocess
import sys

import pytest

from tests.support import PROGRAM_S

GUARD = """
import os, signal, time
from raftkv.system.guard.command import Command

def kill_guard(guard=os.getpid()):
    os.kill(guard, signal.SIGKILL)
    while os.getppid() == guard:
        time.sleep(0.01)

signal.signal(signal.SIGTERM, lambda *_: None)
if {dies}:
    os.register_at_fork(after_in_child=kill_guard)
Command([b"echo", b"began"], os.environb, is_service={is_service}, is_mixed=False)
os.wait()
"""


@pytest.mark.parametrize("is_service", [False, True], ids=["script", "service"])
@pytest.mark.parametrize(("dies", "out"), [(True, b""), (False, b"began\n")], ids=["dies", "lives"])
def test_a_command_begins_only_if_its_guard_is_alive(is_service, dies, out):
    program = GUARD.format(is_service=is_service, dies=dies)

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=PROGRAM_S, check=False)

    assert (done.stdout, done.stderr) == (out, b"")
