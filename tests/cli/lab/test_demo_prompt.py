"""The prompt after `raftkv demo`, with a cluster of one node."""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.cli.lab.demo_prompt import COMMANDS, show_prompt
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic

Enter = Callable[..., str]


@pytest.fixture
def enter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Iterator[Enter]:
    """Enter lines at the prompt until it ends, and return its output."""
    with LocalCluster.temporary(nodes=1, proxy=False, parent=tmp_path) as cluster:
        cluster.start()
        with Traffic(list(cluster.endpoints.values())) as traffic:

            def enter(*lines: str) -> str:
                monkeypatch.setattr(sys, "stdin", io.StringIO("\n".join(lines)))
                show_prompt(cluster, traffic)
                output = capsys.readouterr()
                return output.out.partition("raftkv> ")[2] + output.err

            yield enter


@pytest.mark.long
def test_the_demo_prompt_runs_commands_until_exit(enter: Enter) -> None:
    output = enter("put greeting 'hello world'", "get greeting", "del greeting", "exit", "get greeting")

    assert output == "OK\nraftkv> greeting\nhello world\nraftkv> 1\nraftkv> "


@pytest.mark.long
def test_the_demo_prompt_measures_the_outage_after_a_kill(enter: Enter) -> None:
    output = enter("kill n1", "restart n1", "status", "check")

    assert re.search(r"no write has been acknowledged for [\d,]+ ms", output)
    assert re.search(r"n1 +running", output)
    assert re.search(r"all [\d,]+ acknowledged writes are there", output)


@pytest.mark.long
def test_the_demo_prompt_reports_each_mistake_in_one_line(enter: Enter) -> None:
    output = enter("", "dance", "put a", "kill", "kill n9", "get 'unclosed", "help")

    assert [line for line in output.splitlines() if line.startswith("Error: ")] == [
        f"Error: unknown command 'dance'; allowed: {', '.join(COMMANDS)}, check, help, exit",
        "Error: the value is missing; allowed: put KEY VALUE",
        "Error: missing argument NODE... or --zone NAME",
        "Error: no node 'n9' in this cluster; it has n1",
        "Error: No closing quotation",
    ]
    assert "kill [NODE...]       Kill nodes with SIGKILL." in output
