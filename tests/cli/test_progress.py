"""The progress line of long commands."""

from __future__ import annotations

from raftkv.cli.progress import Progress
from tests.support import wait_for


def test_without_a_terminal_only_changed_lines_are_printed(monkeypatch, capsys):
    monkeypatch.setattr("raftkv.cli.progress.REPORTED_S", 0.001)
    lines = ["second", "first", "first"]
    progress = Progress()
    progress.describe = lambda: lines.pop() if lines else ""

    with progress:
        wait_for(lambda: not lines)

    assert capsys.readouterr().err == "first\nsecond\n"
