"""`python -m tests.reach`: report the statements that the simulator and the nemesis run together.

Only statements within functions count, because an import runs the others. The command fails if a run fails or a goal is
missed. `coverage report --data-file .raftkv/reach/data --show-missing` then lists the lines that never ran.
"""

from __future__ import annotations

import argparse
import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path

import coverage

HOME = Path(".raftkv/reach").absolute()
SOURCE = Path("raftkv")
GOALS = {
    "raft": 0,
    "node": 0,
    "state": 80,
    "state/auth": 70,
    "client/coordination": 70,
    "client/scheduling": 70,
    "server/services/batches.py": 0,
    "server/handover.py": 0,
    "state/machine/compound.py": 0,
    "state/machine/job_claims.py": 0,
    "state/mvcc/change_search.py": 0,
    "state/mvcc/page_groups.py": 0,
}
"""The percentage that each part must exceed."""
OFFLINE_TOOLS = {
    *(SOURCE / f"state/machine/{name}.py" for name in ("bbolt_file", "etcd_snapshot", "replay", "restoring")),
    SOURCE / "state/mvcc/offline_summary.py",
}


def _measure(*arguments: str) -> bool:
    command = [sys.executable, "-m", "coverage", "run", "-m", *arguments]
    return subprocess.call(command, env=os.environ | {"COVERAGE_FILE": str(HOME / "data")}) == 0


def _counts(measured: coverage.Coverage, path: Path) -> tuple[int, int]:
    """Return how many statements of a file's functions have run, and how many there are."""
    _, statements, _, missing, _ = measured.analysis2(str(path))
    nodes = ast.walk(ast.parse(path.read_text()))
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    inner = {line for one in functions for line in range(one.body[0].lineno, one.end_lineno + 1)} & set(statements)
    return len(inner - set(missing)), len(inner)


def _report() -> bool:
    measured = coverage.Coverage(data_file=HOME / "data")
    measured.load()
    measured.combine()
    measured.save()
    files, is_reached = sorted(set(SOURCE.rglob("*.py")) - OFFLINE_TOOLS), True
    for part, goal in GOALS.items():
        counts = {path: _counts(measured, path) for path in files if path.is_relative_to(SOURCE / part)}
        run, total = map(sum, zip(*counts.values(), strict=True))
        is_missed = 100 * run <= goal * total
        is_reached &= not is_missed
        remarks = [f"MISSES {goal} %"] * is_missed
        remarks += [f"nothing of {path.name}" for path, (some, every) in counts.items() if every and not some]
        sys.stdout.write(f"{part:<28} {run:>5} of {total:>5} {run / total:>6.1%}  {', '.join(remarks)}\n")
    return is_reached


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.reach", description=__doc__)
    parser.add_argument("--tiers", default="2,7", help="of the simulator (default: %(default)s)")
    parser.add_argument("--seeds", type=int, default=16, help="of each tier (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=4, help="of the nemesis (default: %(default)s)")
    parser.add_argument("--append", action="store_true", help="add to the last measurement")
    options = parser.parse_args()
    if HOME.exists() and not options.append:
        shutil.rmtree(HOME)
    HOME.mkdir(parents=True, exist_ok=True)
    tiers = options.tiers.split(",") if options.seeds else []
    # A pool would end its processes before they have saved their measurements.
    runs = [("tests.sim", f"--tier={tier}", f"--seeds={options.seeds}", "--jobs=1") for tier in tiers]
    runs.append(("tests.nemesis.production", f"--rounds={options.rounds}"))
    passed = [_measure(*run) for run in runs]
    return 0 if _report() and all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
