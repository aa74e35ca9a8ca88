"""Computes the version number of each build, which is higher than the version numbers of all earlier builds.

In `0.6.0.post20261224093000+g1f2e3d4`, the number after `post` is the time of the last commit, and the text after the
plus sign is the hash of that commit. If all builds had the same version, pip would treat an upgrade as already
installed. Only the commit with the tag `v0.6.0` is plain `0.6.0`, because a package index refuses a plus sign.
"""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

RELEASE: Final = "0.15.0"


def build_version(package: Path = Path(__file__).parent) -> str:
    """Return the version of the source code in a directory, by default the directory of this package.

    An installed package and an unpacked source distribution have the version in their metadata. The version of source
    code without metadata contains the time of the last commit. If a file was changed after the last commit, or if there
    is no git repository, the version contains the time of the newest file.
    """
    root = package.parent
    for metadata in (*root.glob("raftkv-*.dist-info/METADATA"), root / "PKG-INFO"):
        with suppress(OSError):
            lines = metadata.read_text("utf-8").splitlines()
            return next(line.removeprefix("Version: ") for line in lines if line.startswith("Version: "))
    if not (root / ".git").exists() or (commits := _git(root, "log", "--max-count=50", "--format=%ct %h")) is None:
        return _numbered(_newest_s(package))
    time_s, commit = _last_commit(commits)
    changed = _git(root, "diff-index", "--name-only", "HEAD", "--", package.name, "pyproject.toml")
    if changed:
        return f"{_numbered(max(time_s + 1, _newest_s(package)))}+g{commit}.changed"
    if _git(root, "tag", "--points-at", "HEAD", f"v{RELEASE}"):
        return RELEASE
    return f"{_numbered(time_s)}+g{commit}"


def _last_commit(commits: str) -> tuple[int, str]:
    """Return the time and the hash of the last commit. If the clock was wrong during a commit, the commit's time is
    corrected, so that it is later than the times of all earlier commits.
    """
    found = [line.split() for line in commits.splitlines()]
    time_s = 0
    for committed_s, _ in reversed(found):
        time_s = max(time_s + 1, int(committed_s))
    return time_s, found[0][1]


def _git(root: Path, *words: str) -> str | None:
    """Return the output of a git command, or None if git fails."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    with suppress(OSError):
        done = subprocess.run(  # noqa: S603 - fixed words
            ["git", "-C", str(root), *words],  # noqa: S607 - wherever it is installed
            capture_output=True,
            text=True,
            env=environment,
            check=False,
        )
        return done.stdout if done.returncode == 0 else None
    return None


def _newest_s(package: Path) -> int:
    return max(int(file.stat().st_mtime) for file in package.rglob("*.py"))


def _numbered(time_s: int) -> str:
    return f"{RELEASE}.post{datetime.fromtimestamp(time_s, UTC):%Y%m%d%H%M%S}"
