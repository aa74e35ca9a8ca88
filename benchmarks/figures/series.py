"""The saved runs of a release, from which both the manual's tables and the comparison with the last release are made."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.figures.parts import NoResult, run
from benchmarks.harness.release import release_environment
from benchmarks.harness.runner import RESULTS, setting_of
from benchmarks.harness.systems import note
from tests.versions.releases import ROOT

SIDES: Final = ("raftkv", "release")
_MEASURED: Final = (
    "raftkv/**/*.py",
    "benchmarks/**/*.py",
    "benchmarks/**/*.go",
    "cluster/systemd/*.env",
    "tests/support.py",
    "tests/rigs/*.py",
    "tests/versions/releases.py",
    "*.lock",
)
"""A change of these files begins a new series. A commit of the tables does not."""
_HOST: Final = ("cpu", "cores", "python")


def sides_in_turn(number: int) -> tuple[str, ...]:
    """Return the order of a pair of runs. It alternates, so that a drift of the host favours neither side."""
    return SIDES[:: 1 if number % 2 else -1]


def without_other_systems(command: str) -> str:
    return re.sub(r" (--against=\S+|--column=etcd)", "", command)


class Series:
    """Measures each round once. A round is a run of this build, or a pair with a run of the last release.

    A round with a crash is measured again, because the two runs of a pair must follow each other. A failed check of
    this build is always saved, so resuming cannot make it disappear.
    """

    def __init__(self, directory: Path, release: Mapping[str, str]) -> None:
        self._directory = directory
        self._release = release
        self._rounds: dict[Path, dict[str, Any]] = {}
        """The result of each side, or its NoResult."""

    def run(self, command: str, number: int, limit_s: float, *, is_pair: bool, side: str = "raftkv") -> dict[str, Any]:
        """Return one side's result in a round, which counts from 1. Each run has `limit_s`. Raises NoResult."""
        benchmark = command.split()[0].removeprefix("benchmarks.")
        path = self._directory / f"{benchmark}-{_digest([command, is_pair])}-{number}.json"
        if path not in self._rounds and path.exists():
            self._rounds[path] = json.loads(path.read_text())
        elif path not in self._rounds:
            sides = sides_in_turn(number) if is_pair else SIDES[:1]
            self._rounds[path] = {one: self._measure(command, one, limit_s) for one in sides}
            self._save_if_final(path)
        result = self._rounds[path].get(side, NoResult("it has crashed in a saved round"))
        if isinstance(result, NoResult):
            raise result
        return result

    def _measure(self, command: str, side: str, limit_s: float) -> dict[str, Any] | NoResult:
        try:
            if side == "release":
                return run(without_other_systems(command), limit_s, self._release)
            return run(command, limit_s, None)
        except NoResult as error:
            return error

    def _save_if_final(self, path: Path) -> None:
        results = {side: one for side, one in self._rounds[path].items() if not isinstance(one, NoResult)}
        has_failed_check = "raftkv" in results and results["raftkv"]["status"]
        if has_failed_check or len(results) == len(self._rounds[path]):
            draft = path.with_suffix(".draft")
            draft.write_text(json.dumps(results, indent=1) + "\n")
            draft.replace(path)


def series_name(root: Path, setting: Mapping[str, Any]) -> str:
    """Return a name that depends on the measured code, the host and etcd's version."""
    files = {str(path.relative_to(root)): path.read_text() for pattern in _MEASURED for path in root.glob(pattern)}
    return _digest([files, [setting["machine"][name] for name in _HOST], setting["versions"]["etcd"]])


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]


@contextmanager
def current_series() -> Iterator[Series]:
    """Begin or resume the series of this code on this host."""
    directory = RESULTS / "series" / series_name(ROOT, setting_of(["raftkv", "etcd"]))
    directory.mkdir(parents=True, exist_ok=True)
    note(f"=== {len(list(directory.glob('*.json')))} rounds are saved in {directory}; delete those to measure again")
    with release_environment() as release:
        yield Series(directory, release)
