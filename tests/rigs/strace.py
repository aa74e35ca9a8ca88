"""Injects faults into system calls with strace: errors, a kill, a delay, or a sync that does nothing."""

from __future__ import annotations

import shutil
import subprocess
import threading

import pytest

from tests.needs import require

SYNCS = "fsync,fdatasync,msync,sync_file_range,pwrite64"
"""The log syncs with pwrite64, because its file is open with O_DSYNC."""
HANG_S = 3_600.0
RELEASE_WAIT_S = 5.0


def missing_for_tracing() -> str | None:
    """What this host lacks to trace a process, or None."""
    if shutil.which("strace") is None:
        return "strace"
    probe = subprocess.run(["strace", "-qq", "-o", "/dev/null", "true"], capture_output=True, text=True, check=False)
    return f"tracing here: {probe.stderr.strip()}" if probe.returncode else None


def require_strace() -> str:
    """The path of strace. Skips the test if it is missing."""
    strace = require("strace")
    if missing := missing_for_tracing():
        pytest.skip(f"no {missing}")
    return strace


def under_strace(command: list[str], *faults: str, log: str = "/dev/null") -> list[str]:
    """The command, run with these `inject=` expressions in all its threads from its first system call on."""
    calls = ",".join(fault.partition(":")[0] for fault in faults)
    injections = [word for fault in faults for word in ("-e", f"inject={fault}")]
    # The filter makes the other calls faster, but with it strace 6.1 injects no signal.
    speed = [] if any(":signal=" in fault for fault in faults) else ["--seccomp-bpf"]
    return [require_strace(), "-f", "-qq", *speed, "-o", log, "-e", f"trace={calls}", *injections, *command]


class SlowDisk:
    """Delays every sync in all threads of a running process, until `release`.

    Raises:
        ProcessLookupError: strace cannot attach, for example because the process has ended or is already traced.
    """

    def __init__(self, pid: int, delay_s: float) -> None:
        delay = f"inject={SYNCS}:delay_enter={round(delay_s * 1e6)}"
        command = ["strace", "-f", "-p", str(pid), "-o", "/dev/null", "-e", f"trace={SYNCS}", "-e", delay]
        self._tracer = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        assert self._tracer.stderr is not None
        first = self._tracer.stderr.readline()
        self._drain = threading.Thread(target=self._tracer.communicate, daemon=True)
        self._drain.start()
        if "attached" not in first:
            self.abandon()
            raise ProcessLookupError(f"strace cannot attach to process {pid}: {first.strip()}")

    def release(self) -> None:
        """Stop tracing. The delayed calls continue."""
        self._tracer.terminate()
        self._drain.join(RELEASE_WAIT_S)
        self.abandon()

    def abandon(self) -> None:
        """Kill the tracer. A process cannot end while its threads are held."""
        self._tracer.kill()
        self._drain.join()
