"""`raftkv serve` with the faults of <data-dir>.faults injected into its system calls, or without faults if there is no
such file.

    python -m tests.storage_faults.faulty_serve FLAGS

For `LocalCluster(command=...)`, if one of several nodes is to have a failing disk. The node keeps its process id.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from tests.rigs.strace import under_strace

COMMAND = (sys.executable, "-m", "tests.storage_faults.faulty_serve")


def faults_path(data_path: Path) -> Path:
    return data_path.with_name(data_path.name + ".faults")


def command_for(flags: list[str]) -> list[str]:
    command = [sys.executable, "-m", "raftkv", "serve", *flags]
    file = faults_path(Path(flags[flags.index("--data-dir") + 1]))
    if file.exists():
        strace, *rest = under_strace(command, *file.read_text().split())
        command = [strace, "-D", *rest]
    return command


if __name__ == "__main__":
    words = command_for(sys.argv[1:])
    os.execv(words[0], words)
