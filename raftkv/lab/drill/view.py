"""Shows the progress of the demo or of a failure drill, and the table with a drill's results.

Each step is printed on a line of its own. On a terminal, the current state is updated in place below these lines.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Protocol

from rich.console import Console, RenderableType
from rich.live import Live
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from raftkv.lab.drill.report import errors_in_words, figures_in_words, lease_in_words, milliseconds
from raftkv.lab.drill.verdict import Round

SPARKS = " ▁▂▃▄▅▆▇█"
SPARKS_SHOWN = 40
REFRESH_PER_S = 10


class View(Protocol):
    is_live: bool

    def step(self, text: Text) -> None:
        """Print a permanent line, with the seconds since the start."""

    def state(self, render: Callable[[], RenderableType]) -> None:
        """Show the current state. Only a live view calls `render`."""


class PlainView:
    is_live = False

    def __init__(self, console: Console) -> None:
        self._console = console
        self._began = time.monotonic()

    def step(self, text: Text) -> None:
        self._console.print(Text(f"{time.monotonic() - self._began:5.1f}s  {text.plain}"), soft_wrap=True)

    def state(self, render: Callable[[], RenderableType]) -> None:
        pass


class LiveView:
    is_live = True

    def __init__(self, live: Live) -> None:
        self._live = live
        self._began = time.monotonic()

    def step(self, text: Text) -> None:
        self._live.console.print(Text.assemble((f"{time.monotonic() - self._began:5.1f}s", "dim"), "  ", text))

    def state(self, render: Callable[[], RenderableType]) -> None:
        self._live.update(render())


@contextmanager
def open_view(console: Console, *, is_live: bool) -> Iterator[View]:
    if not is_live:
        yield PlainView(console)
        return
    with Live(console=console, refresh_per_second=REFRESH_PER_S, transient=True) as live:
        yield LiveView(live)


def sparkline(values: Sequence[float]) -> str:
    highest = max(values, default=0) or 1
    return "".join(SPARKS[round(value / highest * (len(SPARKS) - 1))] for value in values)


class Progress:
    """Shows the phases of a drill. A live view updates one line, with the clients' rates. A plain view prints one line
    per phase.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._text = self._rates = ""
        self._sums: list[float] = []

    def phase(self, text: str) -> None:
        self._text = text
        if not self._view.is_live:
            self._view.step(Text(text))
        self._view.state(self._spinner)

    def rates(self, reads: float, writes: float) -> None:
        self._sums = [*self._sums, reads + writes][-SPARKS_SHOWN:]
        self._rates = f"  {sparkline(self._sums)}  {writes:,.0f} writes/s, {reads:,.0f} reads/s"
        self._view.state(self._spinner)

    def finished(self, found: Round) -> None:
        mark = ("✓ " if found.ok else "✗ ") if self._view.is_live else ""
        self._view.step(Text(mark + in_one_line(found), style="green" if found.ok else "red"))

    def _spinner(self) -> Spinner:
        return Spinner("dots", Text(self._text + self._rates))


def in_one_line(found: Round) -> str:
    """Describe a completed round in one line: its outages if it has passed, otherwise its problems."""
    what = figures_in_words(found) if found.ok else "; ".join(found.problems)
    return f"{found.title} {found.number}: {what}"


def table(rounds: Sequence[Round]) -> Table:
    """Return the table with the results of all rounds."""
    shown = Table(box=None, pad_edge=False, header_style="bold")
    shown.add_column("FAULT")
    if any(found.zone for found in rounds):
        shown.add_column("ZONE")
    for title in ("ROUND", "NO WRITE", "NO READ", "NO EVENT", "LEASE", "LEADER KNOWN", "TERMS", "LOST"):
        shown.add_column(title, justify="right")
    for title in ("HISTORY", "HASHES", "ERRORS", "VERDICT"):
        shown.add_column(title)
    for found in rounds:
        shown.add_row(
            found.fault,
            *([Text(found.zone)] if found.zone else []),
            str(found.number),
            milliseconds(found.write_outage_s),
            milliseconds(found.read_outage_s),
            milliseconds(found.watch_silence_s),
            lease_in_words(found),
            milliseconds(found.leader_known_s),
            f"+{found.terms}",
            str(len(found.lost)),
            found.linearizable or "not judged",
            "equal" if len(set(found.hashes.values())) == 1 else "differ" if found.hashes else "-",
            errors_in_words(found),
            Text("passed", style="green") if found.ok else Text("failed", style="red"),
        )
    return shown
