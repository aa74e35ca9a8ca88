"""The progress line of commands that can take long."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Final, Self

import click

SHOWN_S: Final = 0.5
REPORTED_S: Final = 10.0
"""Interval, in seconds, between two progress lines if stderr is not a terminal."""
BAR_WIDTH: Final = 20
_CLEAR: Final = "\r\x1b[K"


def bar(what: str, done: int, total: int, *, unit: str = "keys") -> str:
    """Return a progress line such as `writing [#####               ] 250 of 1,000 keys`."""
    done = min(done, total)
    return f"{what} [{'#' * (BAR_WIDTH * done // max(total, 1)):<{BAR_WIDTH}}] {done:,} of {total:,} {unit}"


class Progress:
    """Prints messages and progress on stderr. Inside a `with` block, a thread updates the progress line in place on a
    terminal. Otherwise, the line is printed every `REPORTED_S` seconds if it has changed, so short runs print nothing.
    """

    def __init__(self) -> None:
        self.describe: Callable[[], str] = str
        """Returns the current progress line, or an empty string to show nothing. Another thread calls it."""
        self._is_terminal = sys.stderr.isatty()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="progress", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def show(self, line: str) -> None:
        """Replace the progress line."""
        self.describe = lambda: line

    def tell(self, line: str) -> None:
        """Print a permanent line."""
        click.echo(f"{_CLEAR if self._is_terminal else ''}{line}", err=True)

    def _run(self) -> None:
        shown = ""
        while not self._ended.wait(SHOWN_S if self._is_terminal else REPORTED_S):
            line = self.describe()
            if self._is_terminal and (line or shown):
                click.echo(f"{_CLEAR}{line}", err=True, nl=False)
            elif line and line != shown:
                click.echo(line, err=True)
            shown = line
        if self._is_terminal and shown:
            click.echo(_CLEAR, err=True, nl=False)
