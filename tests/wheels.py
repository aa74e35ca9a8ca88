"""Builds raftkv's wheel from the files of this checkout, without a package index."""

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
BUILD = "import sys, setuptools.build_meta as backend; backend.build_wheel(sys.argv[1])"


def copy_source(directory: Path) -> Path:
    """Copy what a build needs, because it writes beside the source."""
    shutil.copytree(ROOT / "raftkv", directory / "raftkv", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, directory)
    return directory


def build_wheel(directory: Path) -> Path:
    source = copy_source(directory / "source")
    done = subprocess.run([sys.executable, "-c", BUILD, directory], cwd=source, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    shutil.rmtree(source)
    (wheel,) = directory.glob("*.whl")
    return wheel
