"""Packages that tests install while they run. `packages.lock` pins them with all their dependencies.

With the variable NEWEST_PACKAGES, which `make test-newest` sets, they get their newest versions instead.
"""

import os
import re
import shutil
import sys
from datetime import date
from pathlib import Path

from tests.compat.packages import HOME, create_once, run

ROOT = Path(__file__).parents[1]
LOCK = ROOT / "tests/packages.lock"


def is_pinned():
    return not os.environ.get("NEWEST_PACKAGES")


def pins(name):
    """Return the lines NAME==VERSION of a lock file, without their hashes."""
    return set(re.findall(r"^\S+==\S+", (ROOT / name).read_text(), re.MULTILINE))


def pip_variables(directory):
    """Return the variables that pin what a documented `pip install` of raftkv fetches, also for its build."""
    constraints = directory / "constraints.txt"
    constraints.write_text("\n".join(pins("raftkv/install/server.lock")) if is_pinned() else "")
    return dict.fromkeys(("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"), constraints.as_uri())


def installed(*names):
    """Return a directory for PYTHONPATH with these packages of `packages.in`."""
    unpinned = set(names) - {pin.partition("==")[0] for pin in pins(LOCK)}
    assert not unpinned, f"add {unpinned} to tests/packages.in, and run `make lock`"
    folder = HOME / "-".join(("pinned" if is_pinned() else "newest", sys.implementation.cache_tag, *names))
    packages = folder / "packages"
    constraint = [f"--constraint={LOCK}"] if is_pinned() else []

    def install():
        if packages.exists():
            shutil.rmtree(packages)  # pip would keep the versions that are there.
        run([sys.executable, "-m", "pip", "install", "--quiet", f"--target={packages}", *constraint, *names], folder)

    create_once(folder, LOCK.read_text() if is_pinned() else date.today(), install)
    return packages
