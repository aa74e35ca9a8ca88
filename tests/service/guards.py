"""Waits for the guard of `raftkv lock`, whose command can print its first line before the guard runs again."""

from pathlib import Path

from raftkv.system.guard.program import NAME
from raftkv.system.process import family_of
from tests.support import wait_for


def wait_until_supervised(wrapper_pid):
    """Call this after the command's first output. From then on, the guard sleeps only in its loop."""
    wait_for(lambda: any(_is_sleeping_guard(one.pid) for one in family_of(wrapper_pid)), "the guard's loop")


def _is_sleeping_guard(pid):
    try:
        return f" ({NAME}) S " in Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False
