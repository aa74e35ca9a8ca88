"""The file `member.log`, which also receives the standard output and standard error of the member's process."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.system.log_output import LogFile, LogOutput

LOG_BYTES_MAX: Final = 10 * 1024 * 1024


def open_member_log(path: Path) -> LogOutput:
    """Send all further output of this process to the file. Raises OSError."""
    file = LogFile(path)

    def descriptor() -> int:
        with suppress(OSError):  # The log then continues in the same file.
            _rotate_if_full(path)
        current = file.descriptor()
        for number in (1, 2):  # For C libraries, and fatal errors of Python.
            os.dup2(current, number)
        return current

    output = sys.stdout = sys.stderr = LogOutput(str(path), descriptor)
    return output


def _rotate_if_full(path: Path) -> None:
    if path.stat().st_size >= LOG_BYTES_MAX:
        with suppress(FileNotFoundError):
            os.replace(f"{path}.1", f"{path}.2")
        path.replace(f"{path}.1")
