"""Ends threads before a fork and starts them again after it, because the child process inherits none.

To *park* an object is to end its thread until it is resumed.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, Protocol

from raftkv.net.lookup import SILENT_S, lookup_threads

GONE_S: Final = 2.0
"""Longest wait for a thread to end before a fork."""
UWSGI_ADVICE: Final = "in uWSGI's master process can make its workers hang; start uWSGI with --lazy-apps"


class Parkable(Protocol):
    """An object with a thread."""

    def park(self) -> Iterable[threading.Thread] | None:
        """End the thread. Returns any threads that were started for this."""

    def resume(self) -> None: ...
    def resume_in_child(self) -> None: ...


def forks_without_hooks() -> bool:
    """Return whether uWSGI will fork this process without stopping its threads. If one of them runs Python code at that
    moment, the child waits for the interpreter's lock for ever.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "masterpid") or "py-call-uwsgi-fork-hooks" in uwsgi.opt:
        return False
    master = uwsgi.masterpid()
    return bool(master == os.getpid() if master else uwsgi.worker_id() == 0 and uwsgi.numproc > 1)


def _is_working(thread: threading.Thread) -> bool:
    """Return whether Linux reports that a thread runs, or waits for a processor or a disk."""
    try:
        status = Path(f"/proc/self/task/{thread.native_id}/stat").read_bytes()
    except OSError:
        return False
    return status.rpartition(b") ")[2].startswith((b"R", b"D"))


def wait_until_gone(thread: threading.Thread) -> None:
    """Wait until Linux has ended a thread whose Python code has ended.

    Before Python 3.13, `join` returns while the thread still runs the destructors of C libraries. That of OpenSSL takes
    a lock. If the process forks at this moment, the child hangs in its first use of TLS.
    """
    end = time.monotonic() + GONE_S
    while Path(f"/proc/self/task/{thread.native_id}").exists() and time.monotonic() < end:
        time.sleep(0.0002)


def _await_lookups() -> list[threading.Thread]:
    """Wait for the threads that might hold a lock of the resolver, and return them.

    A lookup that still sleeps after `SILENT_S` is waiting for a name server, and holds no lock meanwhile.
    """
    lookups = lookup_threads()
    end = time.monotonic() + GONE_S
    for thread, began in lookups.items():
        thread.join(began + SILENT_S - time.monotonic())
        while _is_working(thread) and time.monotonic() < end:
            time.sleep(0.001)
    return list(lookups)


def park_during_forks(find: Callable[[], Iterable[Parkable]]) -> None:
    """Park the objects that `find` returns during every fork. Objects that were registered later are parked first."""
    forking = threading.Lock()  # Two threads can fork at the same time.
    parked: list[Parkable] = []

    def before() -> None:
        forking.acquire()
        parked.extend(find())
        threads = threading.enumerate()
        _await_lookups()  # Also before parking, so that leases are renewed during the wait.
        for one in parked:
            threads += one.park() or ()
        for thread in (*threads, *_await_lookups()):
            if not thread.is_alive():
                wait_until_gone(thread)

    def after(resume: Callable[[Parkable], None]) -> None:
        if not forking.locked():  # uWSGI's --py-call-osafterfork calls only the child's hook.
            return
        try:
            for one in parked:
                resume(one)
        finally:
            parked.clear()
            forking.release()

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=before,
            after_in_parent=lambda: after(lambda one: one.resume()),
            after_in_child=lambda: after(lambda one: one.resume_in_child()),
        )
