"""The list of known bugs is complete, and every test in it exists.

The list has bugs of other Raft implementations. A *planted* bug is a patch that the simulator must detect.
"""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import pytest

from tests.known_bugs import KNOWN_BUGS, TESTS, Held
from tests.sim.known_bugs import BUGS

COUNT = 67


@cache
def functions_of(path: Path) -> frozenset[str]:
    tree = ast.parse(path.read_text())
    return frozenset(node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


def test_known_bugs_are_numbered_without_gaps() -> None:
    assert list(KNOWN_BUGS) == list(range(1, COUNT + 1))


@pytest.mark.parametrize(
    ("number", "held"), KNOWN_BUGS.items(), ids=lambda value: str(value) if isinstance(value, int) else ""
)
def test_every_test_named_for_a_known_bug_exists(number: int, held: Held) -> None:
    assert held.tests, f"{number}: {held.bug}: no test"
    for name in held.tests:
        file, _, function = name.partition("::")
        path = TESTS / file
        assert path.is_file(), name
        assert not function or function in functions_of(path), name


def test_every_planted_bug_is_in_the_list_of_known_bugs() -> None:
    assert {bug.number for bug in BUGS} <= {0, *KNOWN_BUGS}  # 0: bugs that are not on the list.
