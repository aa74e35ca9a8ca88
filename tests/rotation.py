"""The division of the long tests between CI and `make test-release`. A plugin of pytest.

| marker | for | CI runs |
|---|---|---|
| none | all other tests | every case |
| `rotated` | seeds, planted bugs and other slow variations | a sixth of each function's cases |
| `before_release` | soaks, and tests that download other systems | nothing |

The commit chooses the rotated cases, and the others get the marker `before_release`. The variable ROTATION replaces
the commit. pytest without `-m` runs all cases. The commit also chooses the seeds of `test_new_seeds.py`.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterable
from fractions import Fraction
from pathlib import Path

import pytest

SHARE = Fraction(1, 6)
SOAK_S_MAX = 3 * 3600
NEW_SEEDS = range(100_000, 990_000)
"""Above the fixed seeds, and far enough below a million for a series that begins there."""


def chosen(cases: Iterable[str], commit: str, fixed: Iterable[str] = ()) -> set[str]:
    """Return the IDs of the cases that CI runs for a commit: a share of each function's, rounded at random.

    A function gets at least one, unless it has a case in `fixed`, which always run.
    """
    functions, covered = defaultdict(list), set(map(_function_of, fixed))
    for case in sorted(cases, key=lambda case: _draw(commit, case)):
        functions[_function_of(case)].append(case)
    found = set()
    for name, own in functions.items():
        expected_count = SHARE * len(own)
        found.update(own[: max(0 if name in covered else 1, int(expected_count + _draw(commit, name)))])
    return found


def new_seed(name: str) -> int:
    """Return a seed that follows from the commit and from `name`."""
    return NEW_SEEDS[int(_draw(os.environ["ROTATION"], name) * len(NEW_SEEDS))]


def _function_of(case: str) -> str:
    return case.partition("[")[0]


def _draw(commit: str, name: str) -> float:
    """Return a number from 0 up to 1 that is the same in every process."""
    return int.from_bytes(hashlib.sha256(f"{commit} {name}".encode()).digest()[:4]) / (1 << 32)


def _commit_of(root: Path) -> str:
    if not shutil.which("git"):
        return "none"
    found = subprocess.run(["git", "rev-parse", "HEAD"], cwd=root, capture_output=True, text=True, check=False)
    return found.stdout[:12] if found.returncode == 0 else "none"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "rotated: CI runs a share of these cases, chosen by the commit; implies `long`")
    config.addinivalue_line("markers", "before_release: left to `make test-release`; implies `long`")
    # The workers of a parallel run inherit the variable, so they agree even if HEAD moves.
    os.environ["ROTATION"] = os.environ.get("ROTATION", "")[:12] or _commit_of(config.rootpath)


def pytest_report_header() -> str:
    return f"rotated cases: ROTATION={os.environ['ROTATION']}"


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("rotated") or item.get_closest_marker("before_release"):
        item.add_marker(pytest.mark.long)
    if item.get_closest_marker("before_release"):
        item.add_marker(pytest.mark.timeout(SOAK_S_MAX))


@pytest.hookimpl(tryfirst=True)  # Before `-m` selects.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    in_ci = [item for item in items if not item.get_closest_marker("before_release")]
    rotated = {item.nodeid: item for item in in_ci if item.get_closest_marker("rotated")}
    fixed = (item.nodeid for item in in_ci if item.nodeid not in rotated)
    for case in rotated.keys() - chosen(rotated, os.environ["ROTATION"], fixed):
        rotated[case].add_marker(pytest.mark.before_release)
