"""`raftkv top`: a live view in the terminal: leader, failure tolerance, rates, risks, last failovers.

It polls the members' *reports* (their current state), and their *records* (their logs of elections and failures).
"""

from __future__ import annotations

import contextlib
import os
import select
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import click

from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Duration, Settings, flag
from raftkv.system.platforms import IS_WINDOWS

if TYPE_CHECKING:
    from rich.console import RenderableType

    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.cli.diagnosis.top_view import Screen

EXAMPLES = """
raftkv top                                      press Ctrl-C to exit, or q except on Windows
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 top --interval 5s
raftkv top --once                               print the state once, for a log or an e-mail
"""
PLAIN_WIDTH = 140


@command("top", examples=EXAMPLES)
@positional_args("", "top command does not accept argument")
@click.option("--interval", type=Duration(), default="1s", show_default=True, help="Refresh interval.")
@flag(
    "--once",
    help="Print the state once after one interval, and exit; the default if the output is not a terminal.",
)
def top(settings: Settings, interval: float, once: bool) -> None:
    """Show the live state of the cluster in the terminal. The web page at `/` of every node shows the same state."""
    from rich.console import Console
    from rich.live import Live

    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.cli.diagnosis.top_view import Screen

    screen = Screen()
    with Reports(settings) as reports:
        screen.add(reports.ask())  # Report an invalid setting before the screen is opened.
        if once or not sys.stdout.isatty():
            time.sleep(interval)
            console = Console(width=None if sys.stdout.isatty() else PLAIN_WIDTH)
            console.print(_render(screen, reports))
            return
        with Live(console=Console(), screen=True, auto_refresh=False) as live, _keys() as key_within:
            is_wanted = True
            while is_wanted:
                live.update(_render(screen, reports), refresh=True)
                is_wanted = key_within(interval) not in (b"q", b"Q")


def _no_key_within(seconds: float) -> bytes:
    time.sleep(seconds)
    return b""


@contextlib.contextmanager
def _keys() -> Iterator[Callable[[float], bytes]]:
    """Yield a function that waits some seconds for a key, and returns it. Meanwhile, typed text is not shown."""
    if IS_WINDOWS or not sys.stdin.isatty():
        yield _no_key_within
        return

    import termios
    import tty

    keyboard = sys.stdin.fileno()

    def key_within(seconds: float) -> bytes:
        return os.read(keyboard, 1) if select.select([keyboard], [], [], seconds)[0] else b""

    before = termios.tcgetattr(keyboard)
    tty.setcbreak(keyboard)
    try:
        yield key_within
    finally:
        termios.tcsetattr(keyboard, termios.TCSADRAIN, before)


def _render(screen: Screen, reports: Reports) -> RenderableType:
    """Return the current state of the cluster, or the last known one with the error if no member answers."""
    try:
        screen.add(reports.ask())
        if screen.has_changed:
            screen.add_records(reports.records())
    except Failure as failure:
        return screen.draw(trouble=failure.message)
    return screen.draw()
