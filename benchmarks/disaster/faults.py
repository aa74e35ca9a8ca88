"""Backup processes with faults, for `benchmarks.disaster`. An audit hook sees each file operation before it happens,
and blocks it, lets it fail, or kills the process.
"""

from __future__ import annotations

import errno
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from raftkv.backup import process
from raftkv.backup.archive import Archive
from raftkv.backup.board import Board, Options
from raftkv.cli.backup.commands import SWITCH_INTERVAL_S
from raftkv.net.caller import Caller, Timeouts

TIMEOUTS = Timeouts(call_s=60.0, dial_s=10.0)
CHANGES = frozenset({"os.link", "os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.truncate"})

Hook = Callable[[str, tuple[Any, ...]], None]


@dataclass(frozen=True)
class Outage:
    """While the file `switch` exists, every access to the archive hangs, or else no file can be created in it."""

    archive: Path
    switch: Path
    hangs: bool

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event not in {"open", "os.scandir", *CHANGES} or not str(arguments[0]).startswith(str(self.archive)):
            return
        while self.hangs and self.switch.exists():
            time.sleep(0.1)
        if _creates(event, arguments) and self.switch.exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@dataclass(frozen=True)
class Killer:
    """Kills the process before the first change of a file whose call stack is not `known`, and writes this to `note`."""

    known: frozenset[str]
    note: Path

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not (event in CHANGES or _creates(event, arguments)) or str(arguments[0]) == str(self.note):
            return
        frames = traceback.walk_stack(sys._getframe())
        calls = (
            f"{one.f_code.co_name}:{line}" for one, line in frames if one.f_globals["__name__"].startswith("raftkv.")
        )
        if (step := " ".join((event, *calls))) not in self.known:
            with self.note.open("a") as file:  # Two threads can arrive here at once.
                file.write(f"{step}\n")
            os.kill(os.getpid(), signal.SIGKILL)


def _creates(event: str, arguments: tuple[Any, ...]) -> bool:
    return event == "open" and bool(arguments[2] & os.O_CREAT)


@contextmanager
def backing_up(
    archive: Path, work: Path, endpoints: Sequence[str], options: Options, hook: Hook | None = None
) -> Iterator[BaseProcess]:
    """Run a backup process until the end of the block. It is a fork of one that has imported everything."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, "raftkv.cli.main", "raftkv.lab.cluster.second_site"])
    child = context.Process(target=_run, args=(archive, work, endpoints, options, hook))
    child.start()
    try:
        yield child
    finally:
        child.kill()
        child.join()


def _run(archive: Path, work: Path, endpoints: Sequence[str], options: Options, hook: Hook | None) -> None:
    def stop_with_parent() -> None:
        parent = multiprocessing.parent_process()
        assert parent is not None, "this is a child process"
        parent.join()
        os._exit(1)

    threading.Thread(target=stop_with_parent, daemon=True).start()
    tempfile.tempdir = str(work.parent)  # A killed process leaves its temporary files.
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    if hook is not None:
        sys.addaudithook(hook)
    process.run(Archive.at(str(archive)), partial(Caller, endpoints, TIMEOUTS), work, options, Board())
