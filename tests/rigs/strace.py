"""Injects faults into system calls with strace: errors, a kill, or a sync that does nothing."""

from __future__ import annotations

import subprocess

import pytest

from tests.needs import require


def require_strace() -> str:
    """The path of strace. Skips the test if it is missing."""
    strace = require("strace")
    probe = subprocess.run([strace, "-qq", "-o", "/dev/null", "true"], capture_output=True, text=True, check=False)
    if probe.returncode:
        pytest.skip(f"no tracing here: {probe.stderr.strip()}")
    return strace


def under_strace(command: list[str], *faults: str, log: str = "/dev/null") -> list[str]:
    """The command, run with these `inject=` expressions in all its threads from its first system call on."""
    calls = ",".join(fault.partition(":")[0] for fault in faults)
    injections = [word for fault in faults for word in ("-e", f"inject={fault}")]
    return [require_strace(), "-f", "-qq", "--seccomp-bpf", "-o", log, "-e", f"trace={calls}", *injections, *command]
