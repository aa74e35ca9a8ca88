"""Child processes that clean up after their parent has died for any reason, even by SIGKILL.

The standard input of a cleanup process is a pipe from its parent. If the pipe closes before a byte arrives, the parent
has died. `raftkv.lab.drill.guard` is such a process, and so is the *reaper* of a local cluster:

    python -m raftkv.lab.cluster.reaper TOKEN DIRECTORY keep|remove

The reaper kills all processes whose environment contains the cluster's token, and with ``remove`` deletes the
directory. After ``LocalCluster.down``, it has nothing to do.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path

from raftkv.lab.cluster import state
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.lab.errors import LabError
from raftkv.system.process import ProcessRef, end_all, exit_status, processes_with, spawn, wait_until

_SWEEPS = 2  # Number of searches for processes; a process might start during the first search.
_GOING_S = 5.0
_FAREWELL = b"."


class CleanupProcess:
    """The parent's handle of a process that cleans up if the parent dies."""

    def __init__(self, process: ProcessRef, writing: int) -> None:
        self._process = process
        self._writing = writing

    @classmethod
    def start(cls, module: str, *arguments: str) -> CleanupProcess:
        """Start ``python -m module arguments``. The module must call `outlive_parent` first."""
        reading, writing = os.pipe()
        command = [sys.executable, "-m", module, *arguments]
        try:
            process = spawn(command, log=Path(os.devnull), environment=os.environ, stdin=reading)
        except BaseException:
            os.close(writing)
            raise
        finally:
            os.close(reading)
        return cls(process, writing)

    def dismiss(self) -> None:
        """Tell the process that no cleanup is needed, and wait a few seconds for its end."""
        with suppress(BrokenPipeError):
            os.write(self._writing, _FAREWELL)
        os.close(self._writing)
        wait_until(lambda: exit_status(self._process.pid) is not None or not self._process.alive, _GOING_S)


def outlive_parent() -> bool:
    """Wait until the parent has died (True), or has called `dismiss` (False)."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    return sys.stdin.buffer.read(1) != _FAREWELL


def start_reaper(directory: Path, token: str, *, remove: bool) -> CleanupProcess:
    """Start a reaper that cleans up after this process."""
    return CleanupProcess.start("raftkv.lab.cluster.reaper", token, str(directory), "remove" if remove else "keep")


def main(token: str, directory: Path, *, remove: bool) -> None:
    """If the parent dies before it has cleaned up, end all processes of its cluster."""
    if not outlive_parent():
        return
    for _ in range(_SWEEPS):
        # If there is no state file, the processes are found by the token in their environment.
        with suppress(LabError):
            known = state.load(directory)
            end_all(known.processes if known.token == token else [], grace_s=0)
        end_all(processes_with(TOKEN_VARIABLE, token), grace_s=0)
    if remove:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), remove=sys.argv[3] == "remove")
