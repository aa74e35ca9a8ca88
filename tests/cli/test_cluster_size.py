"""`raftkv cluster-size`: the number of voters, and what becomes of further members.

A *spare* is a learner that replaces a lost voter by itself.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

import raftkv
from tests.cli.conftest import Command
from tests.cli.serve.test_join import start
from tests.server.process import Servers, servers_in
from tests.support import wait_for


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with servers_in(tmp_path) as started:
        yield started


@pytest.mark.long
def test_a_spare_becomes_a_voter_when_the_cluster_is_to_have_one_more(servers: Servers, raftkv: Command) -> None:
    first = start(servers, "n1", "--voters", "1").ready()
    size = ("--endpoints", first.endpoint, "cluster-size")
    wait_for(lambda: raftkv(*size).out.startswith(b"1 member votes"))
    second = start(servers, "n2", "--join", first.endpoint).ready()
    wait_for(lambda: spares(first.endpoint) == ["n2"])
    wait_for(lambda: is_ready(second.endpoint))  # Kubernetes would wait for it forever.

    changed = raftkv(*size, "2", "--replace-after", "0", "-w", "json")

    assert json.loads(changed.out) == {"voters": 2, "replace_after_s": 0}
    wait_for(lambda: not spares(first.endpoint))


def spares(endpoint: str) -> list[str]:
    with raftkv.connect(endpoint) as kv:
        return [member.name for member in kv.members() if member.is_learner]


def is_ready(endpoint: str) -> bool:
    try:
        with urlopen(f"http://{endpoint}/readyz", timeout=5):
            return True
    except OSError:
        return False


@pytest.mark.long
@pytest.mark.parametrize("words", [("three",), ("100",), ("3", "5"), ("3", "--replace-after", "soon")])
def test_an_invalid_cluster_size_is_refused(raftkv: Command, words: tuple[str, ...]) -> None:
    refused = raftkv("cluster-size", *words)

    assert refused.code != 0
    assert refused.err.startswith(b"Error: ")
