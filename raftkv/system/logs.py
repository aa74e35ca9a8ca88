"""Reads the last lines of log files, and waits for new lines."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from pathlib import Path

_TAIL_BYTES = 64 * 1024
_POLL_S = 0.1


def read_from(path: Path, offset: int) -> str:
    """Return the contents of a log file from a byte offset to the end, or an empty string if there is no file."""
    try:
        with path.open("rb") as file:
            file.seek(offset)
            return file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""


def tail(path: Path, lines: int, *, offset: int = 0) -> list[str]:
    """Return the last lines of a log file, without any text before the byte ``offset``."""
    size = path.stat().st_size if path.exists() else 0
    start = max(offset, size - _TAIL_BYTES)
    return read_from(path, start).splitlines()[-lines:] if lines > 0 else []


def follow(paths: Mapping[str, Path]) -> Iterator[tuple[str, str]]:
    """Yield each new line of several log files with the name of its file, without end."""
    return _lines_from({name: path.stat().st_size if path.exists() else 0 for name, path in paths.items()}, paths)


def _lines_from(offsets: dict[str, int], paths: Mapping[str, Path]) -> Iterator[tuple[str, str]]:
    while True:
        idle = True
        for name, path in paths.items():
            text = read_from(path, offsets[name])
            whole = text[: text.rfind("\n") + 1]  # An incomplete line at the end of the file is read again later.
            offsets[name] += len(whole.encode(errors="replace"))
            for line in whole.splitlines():
                idle = False
                yield name, line
        if idle:
            time.sleep(_POLL_S)
